// One job: its state, a strip of its recent runs, and the tracebacks of its last failures.

import { el, facts, oneLine, svg } from "./dom.js";
import { brief, counted, keyText, number } from "./format.js";
import { actionButton, age, failure, line, lines, none, note, processOf } from "./rows.js";

export const JOB_HEADINGS = ["Name", "State", "Recent runs", "Last result", ""];

// The strip, in pixels. It has a slot for each stored run, and one for the current run.
const [SLOTS, STEP, BAR_WIDTH, BAR_HEIGHT_MIN, BAR_HEIGHT_MAX] = [21, 9, 6, 3, 26];
const HEIGHT = BAR_HEIGHT_MAX + 12;
const BASE = HEIGHT - 6; // the bars' baseline; dots below it mark failures without using colour

// The words for the rules of the findings. The first one that applies is shown.
const PROBLEMS = {
  job_hanging: ["hanging", "warn"],
  job_without_process: ["no process", "warn"],
  job_without_result: ["no result", "warn"],
  job_overdue: ["overdue", "warn"],
  job_waiting_for_clock: ["waiting for clock", "warn"],
  job_failing: ["failing", "bad"],
  job_name_conflict: ["name conflict", "warn"],
};

export function jobRow(job, { title, href, isOpen }) {
  const isPeriodic = job.kind === "every";
  const isInUse = job.leader || job.abandoned_runs.count > 0;
  const buttons = [
    isPeriodic && actionButton("Run now", "run_now", job, { about: { wait: waitOf(job) } }),
    isPeriodic && !job.is_paused && actionButton("Pause", "pause", job),
    isPeriodic && job.is_paused && actionButton("Resume", "resume", job),
    !isInUse && actionButton("Remove", "remove", job), // a running job would reappear
  ];
  const cells = [
    [title, note(job.schedule)],
    stateOf(job),
    isPeriodic ? stripOf(job) : none(),
    job.last_run ? resultOf(job.last_run, href) : none(),
    el("div", { class: "buttons" }, buttons),
  ];
  return { key: job.key, cells, details: isOpen && detailsOf(job) };
}

/** Says what a requested run would have to wait for, or returns "". */
function waitOf({ leader, current_run: run }) {
  if (!leader) return "waits for a process";
  return run ? "waits for the current run" : "";
}

/** Returns whether the finding about a hang is about the current run, and not only earlier ones. */
function isCurrentHanging({ rules, current_run: run, abandoned_runs: abandoned }) {
  if (!run || !rules.includes("job_hanging")) return false;
  return !abandoned.count || run.started > (run.late_after_s ?? Infinity);
}

function stateOf(job) {
  const { state, rules, leader, current_run: run, next_tick: dueS } = job;
  const rule = Object.keys(PROBLEMS).find((one) => rules.includes(one));
  const [word, tone] = PROBLEMS[rule] ?? [state, state === "running" ? "good" : ""];
  let plan = "";
  if (run)
    plan = `${word === state || isCurrentHanging(job) ? "" : "running "}for ${age(run.started)}`;
  else if (leader && dueS !== null)
    plan = dueS < 1 ? `next in ${age(-dueS)}` : `overdue by ${age(dueS)}`;
  const remarks = [
    leader && `${job.abandoned_runs.count ? "led by " : ""}${processOf(leader)}`,
    job.is_paused && word !== "paused" && "paused",
    job.is_requested && (waitOf(job) ? `requested run ${waitOf(job)}` : "run requested"),
  ];
  const badge = el("span", { class: `state ${tone}` }, word);
  const abandoned = (one) =>
    line(note(`run ${number(one.number)} still on ${processOf(one)}, for ${age(one.started)}`));
  return [
    line(badge, note(plan)),
    job.abandoned_runs.count > 0 && lines(job.abandoned_runs, abandoned),
    note(remarks.filter(Boolean).join(", ")),
  ];
}

function resultOf({ outcome, started, duration_s, error }, href) {
  const word = el("span", { class: outcome !== "ok" && "bad" }, outcome);
  const took = duration_s === null ? "" : `took ${brief(duration_s)}`;
  const reason = el("a", { class: "reason", href, title: error }, error);
  // A run without a result has no recorded end.
  const when = duration_s === null ? `started ${age(started)}` : age(started - duration_s);
  return [line(word, note(`${when} ago`)), error ? reason : note(took)];
}

/** Returns a bar for each run, the newest on the right. The height shows the duration. */
function stripOf(job) {
  const [ended, current] = [job.runs.rows, job.current_run];
  const runs = current ? [current, ...ended.filter((run) => run.number !== current.number)] : ended;
  const longestS = Math.max(0.001, ...ended.map((run) => run.duration_s ?? 0));
  const slot = (_, at) => {
    const run = runs[at];
    const x = (SLOTS - 1 - at) * STEP;
    const bar = (height) => svg("rect", { x, y: BASE - height, width: BAR_WIDTH, height, rx: 1 });
    if (!run) return svg("g", { class: "unused" }, bar(1));
    const seconds = run === current ? Math.max(0, run.started) : run.duration_s;
    // A run that hangs would make all other bars flat, so it only rises a little above them.
    const height = Math.min(BASE, Math.max(BAR_HEIGHT_MIN, (BAR_HEIGHT_MAX * seconds) / longestS));
    const isLate = run === current && isCurrentHanging(job);
    const took = seconds === null ? "" : `, ${brief(seconds)}`;
    const text = `Run ${run.number}: ${run.outcome}${took}, started ${age(run.started)} ago`;
    return svg(
      "g",
      { "data-outcome": isLate ? "hanging" : run.outcome },
      svg("title", {}, [text, run.error].filter(Boolean).join("\n")),
      svg("rect", { class: "target", x: x - 1, width: STEP, height: HEIGHT }),
      bar(height),
      run.error !== "" && svg("circle", { cx: x + BAR_WIDTH / 2, cy: HEIGHT - 2, r: 1.5 }),
    );
  };
  const good = ended.filter((run) => run.outcome === "ok").length;
  const label = `${good} of ${counted(ended.length, "run")} ok, longest ${brief(longestS)}`;
  const size = { width: SLOTS * STEP, height: HEIGHT };
  return svg(
    "svg",
    { class: "strip", role: "img", "aria-label": ended.length ? label : "no runs", ...size },
    Array.from({ length: SLOTS }, slot),
  );
}

function detailsOf(job) {
  const values = {
    Function: el("span", { class: "text" }, job.function || "–"),
    Runs: `${number(job.runs_count)}, of which ${number(job.failures_count)} failed`,
    "Standby processes": lines(job.waiters, (one) => line(oneLine(processOf(one)))),
  };
  const failed = (run, at) =>
    failure({
      key: `${run.number} ${run.attempt}`,
      title: run.error,
      facts: [`run ${number(run.number)}`, `, started ${age(run.started)} ago`, ` on ${processOf(run)}`],
      traceback: run.traceback,
      isOpen: at === 0,
    });
  const { rows } = job.failures;
  return [
    el("dl", { class: "facts" }, facts(values)),
    rows.length > 0 && [el("h3", {}, "Recent failures"), el("div", {}, rows.map(failed))],
    // The tracebacks have a prefix of their own, which a token for one job does not cover.
    job.failures_count > 0 &&
      !rows.length &&
      el(
        "p",
        { class: "quiet" },
        `To see tracebacks here, you need permission to read ${keyText(job.namespace)}_jobs/recent/. `,
        "They are also in the log of the job's process.",
      ),
  ];
}
