"""What every program may expect. Each function takes a Row and its Observations, and yields the problems."""

from tests.programs import servers
from tests.programs.application import COMMIT_TIMER_SECONDS, OCCASIONAL_SECONDS, SLEEP_SECONDS, topics_of
from tests.programs.deployment import FEED_SECONDS, STALL_SECONDS

# A rebalance takes a heartbeat and a few batches.
REBALANCE_SECONDS = 8

SKIP_WARNING = 'auto_offset_reset="latest" skips'
# A member that resumes after its session has expired may report that, and nothing else.
STALL_REPORTS = (
    "this process was stalled",
    "has been running for",
    "has not responded for",
    "no response from the coordinator",
    "the ZooKeeper session expired",
    "lost membership",
    "commit failed",
    "transaction failed",
)


def no_record_is_lost(row, seen):
    lost = [record for record in _due_records(row, seen) if not record.handled_at]
    if lost and not _may_skip(row, seen, lost):
        yield f"lost {_describe(lost)}"


def _may_skip(row, seen, records):
    """Without commits, a new owner starts at the end. It skips what arrived during the handover, with a warning."""
    if row.commits != "never" or row.event == "backlog":
        return False
    seconds = _longest_delay(row)
    if row.event == "long_stall":
        seconds += STALL_SECONDS
    partitions = {(record.topic, record.partition) for record in records}
    has_warned = any(SKIP_WARNING in each.text and each.time >= records[-1].produced_at for each in seen.warnings)
    return has_warned and len(records) <= len(partitions) * seconds / FEED_SECONDS


def no_record_is_repeated(row, seen):
    repeated = [record for record in seen.records if len(record.handled_at) > _most_deliveries(row, seen, record)]
    if repeated:
        yield f"repeated {_describe(repeated)}"


def _most_deliveries(row, seen, record):
    if not _is_due(row, seen, record):
        return 0
    if row.event != "long_stall":
        return 1
    # A stalled member cannot commit its last records. Without commits, it also cannot know what others read meanwhile.
    first = seen.event_began_at - _longest_delay(row) - COMMIT_TIMER_SECONDS
    last = seen.event_ended_at + _longest_delay(row) if row.commits == "never" else seen.event_began_at
    return 2 if first <= record.produced_at <= last else 1


def transactions_write_each_record_once(row, seen):
    wrong = [record for record in _due_records(row, seen) if record.output_count != 1]
    if row.commits == "transactions" and wrong:
        yield f"the output lacks or repeats {_describe(wrong)}"


def no_record_is_late(row, seen):
    handled = [record for record in seen.records if record.handled_at]
    late = [record for record in handled if _delay(row, seen, record) > _longest_delay(row, record.topic)]
    if late:
        yield f"delayed {_describe(late)} by up to {max(_delay(row, seen, record) for record in late):.0f} s"


def _delay(row, seen, record):
    """Return how long a record waited, apart from the time that the event made it wait."""
    is_in_added_partition = record.partition >= servers.ALL_PARTITION_COUNTS[record.topic]
    if is_in_added_partition or row.event in ("backlog", "long_stall"):
        return record.handled_at[0] - max(record.produced_at, seen.event_ended_at)
    return record.handled_at[0] - max(record.produced_at, seen.ready_at)


def _longest_delay(row, topic=None):
    """Except for an occasional topic, this is less than rebalance_drain_ms, so waiting that long makes records late."""
    if row.loop == "sleeping":
        # A moving partition waits for both of its owners.
        return REBALANCE_SECONDS + 2 * SLEEP_SECONDS
    is_occasional_topic = row.loop in ("occasional", "occasional_ack") and topic == servers.TOPICS[1]
    # Without acknowledge(topic), the other topic waits for the occasional one.
    is_held = row.loop == "occasional" and row.commits != "manual"
    if is_occasional_topic or is_held:
        return REBALANCE_SECONDS + 2 * OCCASIONAL_SECONDS
    return REBALANCE_SECONDS


def final_offsets_are_committed(row, seen):
    if row.commits == "never":
        if seen.final_lag:
            yield f"committed {sorted(seen.final_lag)}"
        return
    partitions = {(record.topic, record.partition) for record in seen.records}
    behind = sorted(tp for tp in partitions if seen.final_lag.get(tp) != 0)
    if behind:
        yield f"did not commit the end of {behind}"


def unread_topics_are_left_alone(row, seen):
    unread = set(servers.PARTITION_COUNTS).difference(topics_of(row))
    touched = {
        "fetched": unread & seen.fetched_topics,
        "committed": unread & {topic for topic, _ in seen.final_lag},
        "warned about": {topic for topic in unread for each in seen.warnings if topic in each.text},
    }
    for action, topics in touched.items():
        if topics:
            yield f"{action} the unread topics {sorted(topics)}"


def no_false_warning_is_logged(row, seen):
    for warning in seen.warnings:
        if not (_reports_stall(row, seen, warning) or _reports_start_without_commit(row, seen, warning)):
            yield f"warned at {warning.time:.0f} s: {warning.text}"


def no_probe_fails(row, seen):
    failed = [
        each for each in seen.failed_probes if each.text.startswith("alive") or not _reports_stall(row, seen, each)
    ]
    if failed:
        yield f"failed {len(failed)} probes, first at {failed[0].time:.0f} s: {failed[0].text}"


def _reports_stall(row, seen, message):
    is_resuming = row.event == "long_stall" and 0 <= message.time - seen.event_ended_at <= _longest_delay(row)
    return is_resuming and any(text in message.text for text in STALL_REPORTS)


def _reports_start_without_commit(row, seen, warning):
    """Without commits, a member cannot know whether the group has read what it skips."""
    return row.commits == "never" and SKIP_WARNING in warning.text


def _due_records(row, seen):
    return [record for record in seen.records if _is_due(row, seen, record)]


def _is_due(row, seen, record):
    """A program without commits asks for "latest", which skips what was produced before it started."""
    return row.commits != "never" or record.produced_at >= seen.ready_at


def _describe(records):
    partitions = ", ".join(sorted({f"{record.topic}[{record.partition}]" for record in records}))
    period = f"{records[0].produced_at:.0f} to {records[-1].produced_at:.0f} s"
    return f"{len(records)} records ({partitions}; produced from {period})"


EXPECTATIONS = (
    no_record_is_lost,
    no_record_is_repeated,
    transactions_write_each_record_once,
    no_record_is_late,
    final_offsets_are_committed,
    unread_topics_are_left_alone,
    no_false_warning_is_logged,
    no_probe_fails,
)


def problems(row, seen):
    return [problem for expectation in EXPECTATIONS for problem in expectation(row, seen)]
