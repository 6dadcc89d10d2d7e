"""The rules that decide whether a queue needs attention. Each gives a text and an advice, from
which findings.py makes a finding."""

import math
from collections.abc import Iterator
from datetime import datetime

from metastore.activity.blocked_groups import BlockedGroup
from metastore.activity.names import encode_name
from metastore.activity.problems import NAME_BYTES_MAX, Rule, last_failure, shown
from metastore.activity.queue_listing import QueueInfo
from metastore.activity.queues import ATTEMPTS_USUAL, POSTPONEMENTS_USUAL
from metastore.activity.reports import FailureStreak, first_line
from metastore.activity.workers import ClaimInfo
from metastore.base.user_text import shell_word
from metastore.health.findings import duration
from metastore.transport.protocol.rules import GROUP_LIMIT_MAX

BACKLOG_S = 15 * 60


def queue_problems(queue: QueueInfo, now: datetime) -> Iterator[tuple[Rule, str, str]]:
    if count := queue.dead_letter_count:
        text = "has 1 dead letter" if count == 1 else f"has {count} dead letters"
        yield "queue_dead_letters", text, "check the failure reasons, then requeue or discard"
    if streak := _current_streak(queue):
        # A lower bound, because it comes from one worker, which does not count every retry.
        attempts = f"at least {streak.count} failed attempts"
        text = f"has had {attempts} and no success {last_failure(streak)}"
        yield "queue_failing", text, "check the failure reasons and that worker's log"
    elif queue.most_attempts > ATTEMPTS_USUAL:
        text = f"has a message that has been tried {queue.most_attempts} times"
        yield "queue_failing", text, "check its failure reasons and the workers' logs"
    elif queue.most_postponements > POSTPONEMENTS_USUAL:
        text = f"has a message that has been postponed {queue.most_postponements} times"
        yield "queue_failing", text, "check the reason, and raise DoNotRetry if it cannot succeed"
    if backlog := _backlog_or_none(queue, now):
        yield "queue_backlog", *backlog
    if queue.hung_claims:
        yield "queue_hanging", *_hung_problem(queue, now)
    if queue.abandoned_calls:
        yield "queue_hanging", *_abandoned_problem(queue, now)


def _abandoned_problem(queue: QueueInfo, now: datetime) -> tuple[str, str]:
    """Names only one consumer, because a service that hangs affects all of them at once."""
    first, *others = queue.abandoned_calls
    calls, age = "an abandoned call that is", duration(max(0, (now - first.since).total_seconds()))
    if first.count > 1:
        calls, age = f"{first.count} abandoned calls that are", f"up to {age}"
    text = f"has {calls} still running on {first.host}:{first.pid} after {age}"
    if first.is_stalled:
        text += ", so that consumer has stopped taking messages"
    advice = "look for the stack trace in that process's log, and restart the process"
    if others:
        advice += f"; {_command(queue)} lists the other consumers with such calls"
    return text, advice


def _backlog_or_none(queue: QueueInfo, now: datetime) -> tuple[str, str] | None:
    """Returns the text and the advice for messages that have waited for too long. The metrics count
    queues, so this is one finding. Nothing else that waits keeps it from naming a stuck group."""

    def age_s(since: datetime | None) -> float:
        return (now - since).total_seconds() if since else 0

    old = [one for one in queue.blocked_groups if age_s(one.blocked_since) > BACKLOG_S]
    stuck = next((one for one in old if one.is_stuck), None)
    if (waited_s := age_s(queue.waiting_since)) > BACKLOG_S:
        text = f"has a message that has waited for {duration(waited_s)}"
        if stuck:
            text += f", and {_blocked_messages(stuck, age_s(stuck.blocked_since))}"
        advice = _backlog_advice(queue)
    # A message starts to wait anew when it gets its slot, so it does not show this backlog.
    elif group := stuck or max(old, key=lambda one: age_s(one.blocked_since), default=None):
        text = f"has {_blocked_messages(group, age_s(group.blocked_since))}"
        advice = _group_advice(queue, group)
    elif (blocked_s := age_s(queue.blocked_since)) > BACKLOG_S:  # it ended before its name was read
        text = f"has a message that has been blocked in its group for {duration(blocked_s)}"
        advice = f"{_command(queue)} shows the message that holds back each group"
    else:
        return None
    return (f"is paused, and {text}", _backlog_advice(queue)) if queue.is_paused else (text, advice)


def _hung_problem(queue: QueueInfo, now: datetime) -> tuple[str, str]:
    def place(claim: ClaimInfo) -> str:
        if claim.host is None:
            return f"in the process with the lease {claim.lease:x}"
        return f"on {claim.host}:{claim.pid}"

    claim, *others = queue.hung_claims
    taken = duration((now - claim.since).total_seconds())
    text = (
        f"has had message {claim.id} running for {taken} {place(claim)}, and the call is probably "
        "hung"
    )
    if others:
        text += f"; more calls hang {', '.join(map(place, others))}"
    if group := next((one for one in queue.blocked_groups if one.is_hung), None):
        name = shown(encode_name(group.name))
        if group.group_limit:
            text += f"; all slots of the group {name!r} hang ({_slots(group)})"
        else:
            text += f"; the group {name!r} is stuck behind message {group.first_id}"
    advice = (
        "restart that process to retry the message, or first cancel it with "
        f"{_command(queue, '--cancel', claim.id, '--running')}"
    )
    if queue.is_oldest_claim_cancelled:
        advice = "the message was cancelled or replaced, so restart that process to end the call"
    if any(one.lease == claim.lease for one in queue.consumers):
        advice = f"check that process's log, and set time_limit_s (time_limit in Celery); {advice}"
    return text, advice


def stuck_group_or_none(queue: QueueInfo, now: datetime) -> tuple[str, str] | None:
    """Returns the text and the advice for a stuck group that `queue_problems` does not name."""
    stuck = [one for one in queue.blocked_groups if one.is_stuck]
    ages_s = [(now - (one.blocked_since or now)).total_seconds() for one in stuck]
    if not stuck or max(ages_s) > BACKLOG_S or any(one.is_hung for one in stuck):
        return None
    text = f"has {_blocked_messages(stuck[0], max(0, ages_s[0]))}"
    if queue.is_paused:
        return f"is paused, and {text}", _backlog_advice(queue)
    return text, _group_advice(queue, stuck[0])


def _blocked_messages(group: BlockedGroup, blocked_s: float) -> str:
    name, count = shown(encode_name(group.name)), group.blocked_count
    amount = "1 message that has" if count == 1 else f"{count} messages that have"
    text = (
        f"{amount} been blocked in the {'stuck ' if group.is_stuck else ''}group {name!r} for "
        f"{'' if count == 1 else 'up to '}{duration(blocked_s)}"
    )
    if group.group_limit:
        return f"{text} ({_slots(group)})"
    reason = first_line(group.first_reason)
    return f"{text}, behind message {group.first_id}" + (f" ({reason})" if reason else "")


def _group_advice(queue: QueueInfo, group: BlockedGroup) -> str:
    name = shell_word(encode_name(group.name))
    if group.group_limit:
        command = _command(queue, "--group", name, "--state", "taken")
        return f"{command} shows its running messages; {_limit_advice(queue, group)}"
    advice = "add consumers if many messages are ready, or use smaller groups"
    if group.is_hung:
        advice = "it is probably hung, so restart its process"
    elif group.is_stuck and group.first_state == "delayed":
        advice = "fix the cause and retry it, or cancel it"
    elif group.is_stuck and group.first_state == "ready":
        advice = "its next attempt waits for a worker, so check that one runs, or cancel it"
    elif group.is_stuck:
        advice = "it is being tried again; if that fails too, fix the cause or cancel it"
    return f"{_command(queue, '--group', name)} shows that message; {advice}"


def _slots(group: BlockedGroup) -> str:
    return f"{group.slot_count} of {group.group_limit} slots in use"


def _limit_advice(queue: QueueInfo, group: BlockedGroup) -> str:
    """A higher limit helps only if the calls end, and no message already waits for a worker."""
    if group.is_hung:
        return "all of them are probably hung, so cancel them with --cancel ID --running"
    if queue.ready_count:
        return _backlog_advice(queue)
    if group.group_limit == GROUP_LIMIT_MAX:
        return "use smaller groups, because this is the highest group_limit"
    return "send with a higher group_limit, which applies only to new messages"


def _command(queue: QueueInfo, *options: str) -> str:
    name = encode_name(queue.namespace + queue.name)
    if len(name) > NAME_BYTES_MAX:
        return f"`{' '.join(('metastore queues', *options))}` (add the queue's name)"
    word = shell_word(name)
    words = (*options, "--", word) if name.startswith(b"-") else (word, *options)
    return f"`metastore queues {' '.join(words)}`"


def _backlog_advice(queue: QueueInfo) -> str:
    if queue.is_paused:
        return f"resume it with {_command(queue, '--resume')} before its messages fill the store"
    if stalled := next((one for one in queue.abandoned_calls if one.is_stalled), None):
        return f"restart {stalled.host}:{stalled.pid}, which takes no messages while its calls hang"
    if not queue.taken_count:
        return "start a consumer, or check the log of a running one for a blocked event loop"
    # Workers that call `take` directly do not register as consumers, so the queue's limit is
    # unknown.
    if not queue.consumers:
        return "add workers, or raise the queue's limit if it has one"
    if queue.taken_count >= (limit := max(one.limit or math.inf for one in queue.consumers)):
        return f"raise the queue's limit of {limit}, because more consumers would only wait"
    return "add consumers"


def _current_streak(queue: QueueInfo) -> FailureStreak | None:
    """Ignores a report that has not expired yet although its messages are gone, or although other
    consumers have replaced its worker."""
    streak = queue.failure_streak
    counts = (queue.ready_count, queue.delayed_count, queue.taken_count, queue.dead_letter_count)
    pids = {one.pid for one in queue.consumers}
    return streak if streak and any(counts) and (not pids or streak.pid in pids) else None
