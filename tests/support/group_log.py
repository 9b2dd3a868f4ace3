"""What members of a group have logged of one topic, and what that proves: pure functions on events.

Times are in seconds on one machine's clock. The logs' events are {"time", "member", "kind"} and, by kind:

- "take", "release", "lost": "partitions" that the member begins with, gives up, or finds taken from it
- "handled": "ranges" [[partition, first offset, last offset], ...] of a batch that it is done with
- "told": it was told an "error"
- "closed": it has left
- "killed": it was gone for certain; "committed" {partition: offset} of the group right then. The test writes it.

Each function that looks for faults gives them as texts: there are none where all is well.
"""
import collections
import json

Tenure = collections.namedtuple("Tenure", "partition member began ended end")
Handling = collections.namedtuple("Handling", "time member partition first last")
# `offset` was handled as a part of `before`, and then again as a part of `again`.
Repeat = collections.namedtuple("Repeat", "partition offset before again")
# Of a partition that its `owner` had `taken` by then another member handled something.
Intrusion = collections.namedtuple("Intrusion", "handling owner taken")
# Of a partition that had records nothing was handled in all that time; `ended` is when `offset` was.
Standstill = collections.namedtuple("Standstill", "partition began ended offset")
# What was done to the group: a member "come", "go" or "kill"; it `ended` when the next round began.
Round = collections.namedtuple("Round", "kind member began ended")

FOREVER = float("inf")
MOST_NAMED = 5


def parse(text):
    """(the events of a log's whole lines, what is left over: the beginning of a line)."""
    lines = text.split(b"\n")
    return [json.loads(line.decode("ascii")) for line in lines[:-1]], lines[-1]


def in_order(events):
    return sorted(events, key=lambda event: event["time"])


def tenures(events):
    """{partition: [Tenure, in order of their beginning]}; `end` is what ended it, None if nothing did."""
    begun, ended = {}, []

    def end(member, partitions, event):
        for partition in partitions:
            if (member, partition) in begun:
                took = begun.pop((member, partition))
                ended.append(Tenure(partition, member, took, event["time"], event["kind"]))

    for event in in_order(events):
        member, kind = event["member"], event["kind"]
        if kind == "take":
            for partition in event["partitions"]:
                if (member, partition) in begun:
                    ended.append(Tenure(partition, member, begun[member, partition], FOREVER, None))
                begun[member, partition] = event["time"]
        elif kind in ("release", "lost"):
            end(member, event["partitions"], event)
        elif kind in ("killed", "closed"):
            end(member, [partition for owner, partition in list(begun) if owner == member], event)
    ended.extend(Tenure(partition, member, took, FOREVER, None) for (member, partition), took in begun.items())
    by_partition = {}
    for tenure in sorted(ended, key=lambda tenure: tenure.began):
        by_partition.setdefault(tenure.partition, []).append(tenure)
    return by_partition


def handlings(events):
    """All Handlings, in order of time."""
    return [
        Handling(event["time"], event["member"], partition, first, last)
        for event in in_order(events)
        if event["kind"] == "handled"
        for partition, first, last in event["ranges"]
    ]


def double_owners(events):
    """Faults: a partition was taken while somebody had it."""
    faults = []
    for partition, held in sorted(tenures(events).items()):
        latest = held[0]
        for tenure in held[1:]:
            if tenure.began < latest.ended:
                text = "[%d] was %s's from %.3f to %.3f, and %s took it at %.3f"
                before = partition, latest.member, latest.began, latest.ended
                faults.append(text % (before + (tenure.member, tenure.began)))
            latest = max(latest, tenure, key=lambda each: each.ended)
    return faults


def trespasses(events, handling_seconds=0):
    """Faults: somebody handled records of a partition that it didn't have.

    The batch that it has in its hands when it finds the partition lost it may finish within `handling_seconds`.
    """
    held = tenures(events)

    def last_moment(tenure):
        return tenure.ended + (handling_seconds if tenure.end == "lost" else 0)

    return [
        "%s handled [%d] %d to %d at %.3f, and didn't have it then" % (
            each.member, each.partition, each.first, each.last, each.time
        )
        for each in handlings(events)
        if not any(
            tenure.member == each.member and tenure.began <= each.time <= last_moment(tenure)
            for tenure in held.get(each.partition, ())
        )
    ]


def intrusions(events):
    """[Intrusion], in order of time: a partition is whose who took it last.

    Who had it before may hear of its loss long afterwards, so its own "lost" says nothing.
    """
    taken, found = {}, []
    for event in in_order(events):
        if event["kind"] == "take":
            taken.update((partition, event) for partition in event["partitions"])
        elif event["kind"] == "handled":
            for partition, first, last in event["ranges"]:
                owner = taken[partition]
                if owner["member"] != event["member"]:
                    handling = Handling(event["time"], event["member"], partition, first, last)
                    found.append(Intrusion(handling, owner["member"], owner["time"]))
    return found


def losses(events, appended):
    """Faults: an offset below the last one wasn't handled. `appended` has the (partition, offset) of all records."""
    return [
        "[%d]: %d of %d records were not handled: %r..." % (partition, len(missing), total, missing[:MOST_NAMED])
        for partition, missing, total in _missing(events, appended)
        if missing
    ]


def lost(events, appended):
    """How many offsets below the last ones weren't handled."""
    return sum(len(missing) for _, missing, _ in _missing(events, appended))


def _missing(events, appended):
    """[(partition, its offsets that weren't handled, how many it has)]"""
    seen = {}
    for each in handlings(events):
        seen.setdefault(each.partition, set()).update(range(each.first, each.last + 1))
    wanted = {}
    for partition, offset in appended:
        wanted.setdefault(partition, set()).add(offset)
    for partition in sorted(set(seen) | set(wanted)):
        found = seen.get(partition, set())
        total = max(found | wanted.get(partition, set())) + 1
        yield partition, sorted(set(range(total)) - found), total


def turns(events):
    """{partition: [[Handling] of one member in a row]}, in order: two that have it at once take many turns."""
    found = {}
    for each in handlings(events):
        of_partition = found.setdefault(each.partition, [])
        if not of_partition or of_partition[-1][0].member != each.member:
            of_partition.append([])
        of_partition[-1].append(each)
    return found


def repeats(events):
    """All Repeats, in order of time."""
    seen, found = {}, []
    for each in handlings(events):
        for offset in range(each.first, each.last + 1):
            before = seen.get((each.partition, offset))
            if before is not None:
                found.append(Repeat(each.partition, offset, before, each))
            seen[each.partition, offset] = each
    return found


def told(repeats, since=0):
    """A text for each batch of which records came again; times are in seconds `since` then."""
    found = {}
    for each in repeats:
        found.setdefault((each.before, each.again), []).append(each.offset)
    text = "[%d] %d to %d, handled by %s at %.3f and by %s at %.3f"
    return [
        text % (
            before.partition, offsets[0], offsets[-1], before.member, before.time - since, again.member,
            again.time - since,
        )
        for (before, again), offsets in found.items()
    ]


def disorders(events):
    """Faults: a record was handled for the first time after a later one of its partition."""
    last, seen, faults = {}, set(), []
    for each in handlings(events):
        new = [offset for offset in range(each.first, each.last + 1) if (each.partition, offset) not in seen]
        latest = last.get(each.partition, -1)
        if new and new[0] < latest:
            text = "[%d] %d was handled by %s at %.3f, after %d"
            faults.append(text % (each.partition, new[0], each.member, each.time, latest))
        seen.update((each.partition, offset) for offset in new)
        last[each.partition] = max(latest, each.last)
    return faults


def kills(events):
    """{member: its "killed" event}"""
    return {event["member"]: event for event in events if event["kind"] == "killed"}


def repeats_by_kill(events):
    """{member that was killed: the Repeats of what it had handled}"""
    found = {member: [] for member in kills(events)}
    for repeat in repeats(events):
        found.setdefault(repeat.before.member, []).append(repeat)
    return {member: found[member] for member in kills(events)}


def age(events, repeat):
    """How long before its end the member that was killed had handled what came again."""
    return kills(events)[repeat.before.member]["time"] - repeat.before.time


def undue_repeats(events):
    """Faults: a record was handled twice, other than for the death of whoever handled it first.

    The member must have owned the partition when it was killed, and the record must have been uncommitted.
    """
    killed, held = kills(events), tenures(events)
    faults = []
    for each in repeats(events):
        what = "[%d] %d was handled by %s at %.3f and by %s at %.3f: " % (
            each.partition, each.offset, each.before.member, each.before.time, each.again.member, each.again.time
        )
        kill = killed.get(each.before.member)
        last = [tenure for tenure in held.get(each.partition, ()) if tenure.member == each.before.member][-1:]
        if kill is None or each.again.time < kill["time"]:
            faults.append(what + "nobody was killed")
        elif not last or last[0].end != "killed" or not last[0].began <= each.before.time:
            faults.append(what + "it had given the partition up before it was killed")
        elif each.offset < (kill["committed"].get(each.partition) or 0):
            faults.append(what + "%d was committed" % kill["committed"][each.partition])
    return faults


def committed_repeats(events, committed):
    """Faults: a record below these committed offsets, {partition: offset}, was redelivered."""
    return told([each for each in repeats(events) if each.offset < committed[each.partition]])


def summary(events, appended):
    """Describe the lost, duplicated and reordered records, and the longest wait of a record."""
    return "%d records, %d lost, %d duplicated, %d batches reordered; longest stall %.2f s" % (
        len(appended), lost(events, appended), len(repeats(events)), len(disorders(events)),
        seconds(longest(waits(events, appended))),
    )


def expulsions(events):
    """Faults: somebody was found to be no member any more. (All that live send heartbeats.)"""
    return [
        "%s lost %r at %.3f" % (event["member"], event["partitions"], event["time"])
        for event in in_order(events)
        if event["kind"] == "lost"
    ]


def standstills(events, appended, step):
    """[Standstill] of all partitions: the times from one batch of a partition to the next.

    `appended` is {(partition, offset): when the broker took the record}, and `step` the time in which the next one of
    a partition should follow: as long as none is there after that, the partition isn't fed, and doesn't stand still.
    """
    latest, found = {}, []
    for each in handlings(events):
        due = appended[each.partition, each.first] - step
        began = max(due, latest.get(each.partition, due))
        found.append(Standstill(each.partition, began, each.time, each.first))
        latest[each.partition] = each.time
    return found


def first_handled(events):
    """{(partition, offset): when it was handled first}"""
    first = {}
    for each in handlings(events):
        for offset in range(each.first, each.last + 1):
            first.setdefault((each.partition, offset), each.time)
    return first


def waits(events, appended):
    """[Standstill] of all records that were handled: from when the broker took each until it was handled first."""
    return [
        Standstill(partition, appended[partition, offset], time, offset)
        for (partition, offset), time in first_handled(events).items()
        if (partition, offset) in appended
    ]


def pauses(appended):
    """[(began, ended)] of the times between one record of a partition and the next, as the broker took them."""
    times = {}
    for (partition, _), time in appended.items():
        times.setdefault(partition, []).append(time)
    ordered = [sorted(each) for each in times.values()]
    return [pause for each in ordered for pause in zip(each, each[1:])]


def longest_pause(appended):
    """How long no record was added to a partition, at most, in seconds."""
    return max(ended - began for began, ended in pauses(appended))


def without_stalls(found, appended, step):
    """These Standstills, shorter by the time in which the producer was held up as well.

    It has nothing to do with the group, and writes to each partition every `step` seconds. When it can't, the machine
    or its brokers stand still, and so does any member.
    """
    stalls = [(began + step, ended) for began, ended in pauses(appended) if ended - began > step]
    shorter = []
    for each in found:
        held_up = max([min(each.ended, ended) - max(each.began, began) for began, ended in stalls] or [0])
        shorter.append(each._replace(began=each.began + max(0, held_up)))
    return shorter


def longest(found, partitions=None):
    """The longest of these Standstills, of some partitions or of all; None if there is none."""
    chosen = [each for each in found if partitions is None or each.partition in partitions]
    return max(chosen, key=seconds) if chosen else None


def seconds(standstill):
    return 0.0 if standstill is None else standstill.ended - standstill.began


def of_round(found, round_):
    """Those Standstills that ended in the round."""
    return [each for each in found if round_.began <= each.ended < round_.ended]


def needless_moves(events):
    """Faults: somebody gave up a partition that it then got again. (Who rebalances cooperatively keeps it.)"""
    return [
        "%s gave [%d] up at %.3f, and had it again at %.3f" % (before.member, partition, before.ended, after.began)
        for partition, held in sorted(tenures(events).items())
        for before, after in zip(held, held[1:])
        if before.member == after.member
    ]


def unmoved(events, round_):
    """The partitions that one member had all through the round."""
    return {
        tenure.partition
        for held in tenures(events).values()
        for tenure in held
        if tenure.began <= round_.began and round_.ended <= tenure.ended
    }
