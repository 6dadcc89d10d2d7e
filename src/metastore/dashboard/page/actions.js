// The actions on jobs, queues and messages: what each asks first, and what it reports afterwards.

import { hold } from "./clicks.js";
import { confirmed } from "./dialogs.js";
import { counted, keyText } from "./format.js";
import { reasonOf } from "./gateway.js";
import { clearOutcome, reportChange, reportFailure } from "./outcome.js";

const UNSEEN = "including any that are not shown here";

// `done(reply)` returns the report. An action that deletes something, or changes many messages for
// good, has a `question`.

const ofJob = (job, { kind }, { wait }) => ({
  run_now: { done: () => `Requested a run of the job ${job}.${wait ? ` It ${wait}.` : ""}` },
  pause: { done: () => `Paused the job ${job}.` },
  resume: { done: () => `Resumed the job ${job}.` },
  remove: {
    question: {
      title: `Remove the job ${job}?`,
      text:
        "This deletes its record and its recent runs, and does not end a run that hangs. " +
        (kind === "once"
          ? "The job will run again when an application calls it."
          : "An application that still declares the job will create it again."),
      action: "Remove the job",
    },
    done: () => `Removed the job ${job}.`,
  },
});

const ofQueue = (queue) => ({
  pause: { done: () => `Paused the queue ${queue}.` },
  resume: { done: () => `Resumed the queue ${queue}.` },
  retry_now: {
    question: {
      title: `Retry all failed messages of ${queue} now?`,
      text: `This ends the wait for all retries, ${UNSEEN}. Scheduled messages keep their time.`,
      action: "Retry the messages",
    },
    done: ({ count }) => `Made ${counted(count, "message")} of ${queue} ready for a retry.`,
  },
  requeue: {
    question: {
      title: `Requeue all dead letters of ${queue}?`,
      text: `Consumers will receive them again, ${UNSEEN}.`,
      action: "Requeue the messages",
    },
    done: ({ count }) => `Requeued ${counted(count, "dead letter")} of ${queue}.`,
  },
  discard: {
    question: {
      title: `Discard all dead letters of ${queue}?`,
      text: `This permanently deletes them, ${UNSEEN}.`,
      action: "Discard the messages",
    },
    done: ({ count }) => `Discarded ${counted(count, "dead letter")} of ${queue}.`,
  },
});

function ofMessage(queue, { id }, { group, worker, body }) {
  const facts = { ...(group !== null && { Group: group }), Body: body || "(empty)" };
  const message = `the message ${id} of ${queue}`;
  return {
    retry_now: { done: () => `Made ${message} ready for a retry.` },
    requeue: { done: () => `Requeued ${message}.` },
    cancel: {
      question: {
        title: `Delete ${message}?`,
        text: "This permanently deletes the message, so that it is never delivered again.",
        facts,
        action: "Delete the message",
        refusal: "Keep the message",
      },
      done: () => `Deleted ${message}.`,
    },
    cancel_running: {
      question: {
        title: `Cancel ${message} while it runs?`,
        text:
          "This permanently deletes the message, so that it is never retried. A consumer is told to " +
          "stop its call. The message keeps its slot until the call ends, or its process does.",
        facts: { Worker: worker, ...facts },
        action: "Cancel the message",
        refusal: "Keep the message",
      },
      done: () => `Cancelled ${message}. If it stays taken, restart its worker, ${worker}.`,
    },
    discard: {
      question: {
        title: `Discard ${message}?`,
        text: "This permanently deletes the message.",
        facts,
        action: "Discard the message",
        refusal: "Keep the message",
      },
      done: () => `Discarded ${message}.`,
    },
  };
}

/** Performs the action of a button from `actionButton`. `refresh()` is called once it has ended. */
export function act(gateways, button, refresh) {
  const request = JSON.parse(button.dataset.request);
  const actionsOf = request.kind ? ofJob : request.id ? ofMessage : ofQueue;
  const name = keyText(request.namespace) + keyText(request.name);
  const about = JSON.parse(button.dataset.about);
  const { question, done } = actionsOf(name, request, about)[request.action];
  const path = `/dashboard/api/${request.kind ? "job" : "queue"}`;
  const perform = () => gateways.write(path, request).then(done).finally(refresh);
  if (question) return confirmed({ ...question, perform });
  clearOutcome();
  button.ariaBusy = "true";
  const ended = perform()
    .then(reportChange, (error) => reportFailure(reasonOf(error)))
    .finally(() => (button.ariaBusy = null));
  hold(button, ended);
}
