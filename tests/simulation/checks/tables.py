"""A Table shows what its topic holds, and its waits and callbacks agree with that: docs/tables.rst."""

import itertools

from tests.simulation.checks.share_locks import APPLICATION_FAULTS
from tests.simulation.history import ABORTED, APPLIED, FAULT, OLD_TOPIC_ID, UNLISTED, Violation
from tests.simulation.table_history import (
    CATCH_UP,
    CONNECT,
    INCARNATION,
    NEVER,
    TABLE_RUN,
    WAIT_FOR,
    Snapshot,
    table_check,
)

# Held requests, lost responses and backoff can outlast their fault by this long.
FAULT_EFFECT_SECONDS = 8
# A wait needs a few round trips, but no long poll.
MAX_WAIT_SECONDS = 1.5
# on_change starts a few event loop iterations after its update is visible.
CALLBACK_START_SECONDS = 0.002


def _numbers(run, reader, snapshot, key):
    """Return the numbers of the writes that explain a key's value or absence. -1 is the start of the log.

    Compaction can remove a key's latest record below a load's end offsets, so that the key is absent for a while.
    The removal of a record, by compaction or retention, also uncovers the key's value in another partition.
    Manual: "If the key has an old value in another partition, that is then its only record".
    Manual: "Compaction also removes aborted records, so a reload can restore the key's previous value".
    A reload that outlasts delete.retention.ms can miss a tombstone.
    Manual: "nor because a reload was slow; it logs a warning for that".
    """
    value = snapshot.contents.get(key)
    writes = run.by_key.get((snapshot.contents[INCARNATION], key), ())
    writes = [each for each in writes if reader.can_read(each, snapshot.time)]
    found = [each for each in writes if each.value == value]
    removed = [each for each in writes if each.removed_at <= snapshot.time]
    if value is None:
        return [-1] + [each.number for each in found + removed]
    covers = [
        each for each in removed if any(each.state == ABORTED or each.partition != other.partition for other in found)
    ]
    missed = [each for each in removed if found and each.value is None and each.removed_at <= reader.warned_at]
    return [each.number for each in found + covers + missed]


def _missing(run, reader, snapshot, writes):
    """Return the writes for which the snapshot has an older value, unless compaction has removed them."""
    latest = {
        each.key: each for each in writes if reader.can_read(each, snapshot.time) and each.removed_at > snapshot.time
    }
    return [
        each for each in latest.values() if max(_numbers(run, reader, snapshot, each.key), default=-1) < each.number
    ]


def _writes(run, incarnation, until):
    return [each for each in run.writes if each.incarnation == incarnation and each.written_at <= until]


def _expected(run, reader, time):
    """Return {key: value or None} for a table that has caught up, without the keys for which tables may differ.

    They may if compaction has removed a partition's last readable record of the key, unless that is a tombstone
    without an older value in the log. An aborted record can cause that, and so can a moved key.
    Manual: "nor because a reload was slow; it logs a warning for that".
    """
    expected = {}
    for (incarnation, key), writes in run.by_key.items():
        if incarnation == run.incarnation_at(time):
            writes = [each for each in writes if reader.can_read(each, time)]
            remaining = [each for each in writes if each.removed_at > time]
            has_value = any(each.value is not None for each in remaining)
            last = {each.partition: each for each in writes}.values()
            compacted = [each for each in last if each.removed_at <= time < each.expired_at]
            if not any(has_value or each.value is not None or each.written_at < reader.warned_at for each in compacted):
                expected[key] = remaining[-1].value if remaining else None
    return expected


def is_caught_up(run, reader, snapshot):
    incarnation = run.incarnation_at(snapshot.time)
    if snapshot.contents.get(INCARNATION) != incarnation:
        return False
    if any(snapshot.contents.get(key) != value for key, value in _expected(run, reader, snapshot.time).items()):
        return False
    return not _missing(run, reader, snapshot, _writes(run, incarnation, snapshot.time))


def _was_misled(history, run, reader, wait):
    """Manual: "So may catch_up(), if the broker that it asks still reports the old topic id"."""
    is_outdated = wait.contents.get(INCARNATION, NEVER) < run.incarnation_at(wait.start)
    return wait.call == CATCH_UP and is_outdated and reader.name in history.subjects(OLD_TOPIC_ID, wait.start, wait.end)


def _loaded(reader):
    return [each for each in reader.snapshots if INCARNATION in each.contents]


@table_check
def tables_serve_one_complete_load(history, run, reader):
    """The contents come from one incarnation of the topic, and have no aborted or uncommitted value."""
    for snapshot in reader.snapshots:
        yield APPLIED
        text = f"{reader.name} had {snapshot.contents} at {snapshot.time:.3f}"
        incarnation = snapshot.contents.get(INCARNATION)
        if incarnation is None or _missing(
            run, reader, snapshot, _writes(run, incarnation, run.created_at[incarnation])
        ):
            yield Violation("incomplete load served", text)
        elif not all(_numbers(run, reader, snapshot, key) for key in snapshot.contents):
            yield Violation("value that is not in the topic", text)


@table_check
def keys_never_go_back(history, run, reader):
    positions = {}
    for snapshot in _loaded(reader):
        incarnation = snapshot.contents[INCARNATION]
        for key in (key for each, key in run.by_key if each == incarnation):
            previous = positions.get(key, (0, -1))
            candidates = [(incarnation, number) for number in _numbers(run, reader, snapshot, key)]
            later = [each for each in candidates if each >= previous]
            if candidates and previous not in candidates:
                yield APPLIED
            if candidates and not later:
                text = f"{reader.name} had {key}={snapshot.contents.get(key)} at {snapshot.time:.3f}"
                yield Violation("key went back", text)
            positions[key] = min(later or candidates or [previous])


@table_check
def waits_return_with_their_writes(history, run, reader):
    """A later incarnation includes all that remains of a write. wait_for() needs a table that knows its incarnation.

    Manual: "once it notices the new topic. Until then, wait_for() may return early".
    Manual: "it misses a new partition that the brokers it asks do not list yet".
    """
    for wait in (each for each in reader.waits if INCARNATION in (each.contents or ())):
        if _was_misled(history, run, reader, wait):
            continue
        incarnation = run.incarnation_at(wait.start)
        hidden = history.subjects(UNLISTED, wait.start, wait.end)
        writes = [each for each in _writes(run, incarnation, wait.start) if each.partition not in hidden]
        if wait.call == WAIT_FOR:
            incarnation = wait.write.incarnation
            writes = [wait.write]
        elif run.incarnation_at(wait.end) > incarnation:
            # The records no longer exist, and the call may have looked up the new topic's end offsets.
            writes = []
        if wait.contents[INCARNATION] > incarnation or (wait.call == WAIT_FOR and wait.known_incarnation < incarnation):
            continue
        yield APPLIED
        text = f"{reader.name} had {wait.contents} at {wait.end:.3f}"
        if wait.contents[INCARNATION] < incarnation:
            yield Violation(f"{wait.call}() returned before a reload", text)
        else:
            for write in _missing(run, reader, Snapshot(wait.end, wait.contents), writes):
                yield Violation(f"{wait.call}() returned early", f"{text}, without {write}")


@table_check
def catch_up_returns_with_deletions(history, run, reader):
    """A key stays deleted although compaction has removed its tombstone, or retention its records."""
    for wait in (each for each in reader.waits if each.call == CATCH_UP and each.contents is not None):
        incarnation = run.incarnation_at(wait.start)
        if incarnation != run.incarnation_at(wait.end) or history.subjects(UNLISTED, wait.start, wait.end):
            continue
        if _was_misled(history, run, reader, wait):
            continue
        for key, value in _expected(run, reader, wait.start).items():
            writes = [each for each in run.by_key[incarnation, key] if each.written_at <= wait.end]
            if value is None and all(each.removed_at < wait.start for each in writes):
                yield APPLIED
                if key in wait.contents:
                    yield Violation("catch_up() returned early", f"{reader.name} had {key} at {wait.end:.3f}")


@table_check
def waits_are_prompt(history, run, reader):
    """Only broker and network faults, open transactions and on_change delay a wait after the load.

    Manual: "An open transaction therefore delays them". Manual: "The next update waits for the callback".
    """
    for wait in (each for each in reader.waits if each.call != CONNECT):
        if not APPLICATION_FAULTS.issuperset(history.subjects(FAULT, wait.start - FAULT_EFFECT_SECONDS, wait.end)):
            continue
        yield APPLIED
        delays = [
            each.decided_at for each in run.writes if each.written_at <= wait.end and each.written_at < each.decided_at
        ]
        delays += [each.end for each in reader.changes if each.start <= wait.end]
        seconds = wait.end - max([wait.start, *delays])
        if seconds > MAX_WAIT_SECONDS:
            yield Violation("slow wait", f"{reader.name}: {wait.call}() took {seconds:.3f} s until {wait.end:.3f}")


@table_check
def caught_up_tables_equal_the_log(history, run, reader):
    if reader.final is not None:
        yield APPLIED
        if not is_caught_up(run, reader, reader.final):
            yield Violation("table differs from the log", f"{reader.name} ended with {reader.final.contents}")


def caught_up_tables_are_equal(history):
    """It does not matter when a table was loaded, or what it went through."""
    for run in history.subjects(TABLE_RUN, 0, NEVER):
        for one, other in itertools.combinations([each for each in run.readers if each.final is not None], 2):
            if one.reads_committed == other.reads_committed:
                yield APPLIED
                time = max(one.final.time, other.final.time)
                keys = _expected(run, one, time).keys() & _expected(run, other, time).keys()
                if any(one.final.contents.get(key) != other.final.contents.get(key) for key in keys):
                    text = f"{one.name} has {one.final.contents}, but {other.name} has {other.final.contents}"
                    yield Violation("tables differ", text)


@table_check
def callbacks_match_the_changes(history, run, reader):
    """Applying the callbacks to the first load gives the table's contents, one update at a time.

    on_change gets None for an invalid value.
    """
    invalid = {(each.key, each.value) for each in run.writes if not each.is_valid}

    def valid(contents):
        return {key: value for key, value in contents.items() if value is not None and (key, value) not in invalid}

    loads = [each for each in reader.waits if each.call == CONNECT and each.contents is not None]
    if not (reader.has_callback and loads):
        return
    loaded_at = loads[0].end + CALLBACK_START_SECONDS
    early = {each.key: each.old for each in reversed(reader.changes) if each.start <= loaded_at}
    replayed = {**valid(loads[0].contents), **early}
    busy_until = 0.0
    for change in reader.changes:
        yield APPLIED
        text = f"{reader.name}: on_change({change.key}, {change.old}, {change.new}) at {change.start:.3f}"
        if change.start < busy_until:
            yield Violation("callbacks overlap", text)
        served = None if (change.key, change.served) in invalid else change.served
        if change.old != replayed.get(change.key) or change.new != served or change.old == change.new:
            yield Violation("wrong callback", text)
        replayed[change.key] = change.new
        busy_until = change.end
    if reader.final is not None and valid(replayed) != valid(reader.final.contents):
        yield Violation("change not reported", f"{reader.name} has {reader.final.contents}, but reported {replayed}")


@table_check
def no_update_is_skipped(history, run, reader):
    """Between the first load and a reload, on_change sees every value that is in the log, except for moved keys.

    Manual: "It serves the old contents meanwhile, replaces them in one step".
    Manual: "the latest timestamp wins, and then the higher partition".
    """
    loads = [each for each in reader.waits if each.call == CONNECT and each.contents is not None]
    reported = {(each.key, each.new): each.start for each in reader.changes}
    for load in loads:
        incarnation = load.contents.get(INCARNATION)
        ends = [*run.created_at[1:], float("inf")]
        writes = [each for each in run.writes if each.incarnation == incarnation and each.written_at > load.end]
        for write in writes:
            time = reported.get((write.key, write.value))
            if write.value is None or time is None or time > min(ends[incarnation], run.may_reload_at):
                continue
            yield APPLIED
            for each in writes:
                is_earlier = each.partition == write.partition and each.offset < write.offset and each.value is not None
                has_moved = any(other.partition != each.partition for other in run.by_key[incarnation, each.key])
                is_readable = each.is_valid and reader.can_read(each, time)
                if is_earlier and not has_moved and is_readable and each.removed_at > time:
                    if (each.key, each.value) not in reported:
                        yield Violation("update skipped", f"{reader.name} reported {write}, but not {each}")


CHECKS = (
    tables_serve_one_complete_load,
    keys_never_go_back,
    waits_return_with_their_writes,
    catch_up_returns_with_deletions,
    waits_are_prompt,
    caught_up_tables_equal_the_log,
    caught_up_tables_are_equal,
    callbacks_match_the_changes,
    no_update_is_skipped,
)
