"""Without faults, no record is lost, repeated or reordered, whatever operators and callbacks do."""

from tests.simulation.history import APPLIED, Violation
from tests.simulation.ledger import DONE, DUE, LEDGER, OPTIONAL, REPLAYED, SKIPPED


def records_take_effect_once_and_in_order(history):
    for ledger in history.subjects(LEDGER, 0, history.now()):
        due = {}
        optional = set()
        for time, kind, item, stream in ledger.postings:
            if kind in (DUE, REPLAYED):
                due.pop(item, None)
                due[item] = stream
            elif kind in (OPTIONAL, SKIPPED):
                due.pop(item, None)
                optional.add(item)
            elif item in due:
                yield APPLIED
                oldest = next(each for each in due if due[each] == due[item])
                if due.pop(item) is not None and oldest != item:
                    yield Violation("record overtook an older one", f"{item} preceded {oldest} at {time:.3f}")
            elif item in optional:
                optional.remove(item)
            else:
                yield Violation("record took effect unexpectedly", f"{item} at {time:.3f}")
        for item in due:
            yield Violation("record took no effect", str(item))


def resolved_seeks_are_not_undone(history):
    """Judges only the seeks that a workload posts, because a restart may undo others under process().

    Those are a forward seek, a pending rewind to the committed offset, and one that retention overtakes.
    """
    for ledger in history.subjects(LEDGER, 0, history.now()):
        sought = {}
        for time, kind, item, _ in ledger.postings:
            if kind in (REPLAYED, SKIPPED):
                yield APPLIED
                sought[item] = kind
            elif kind == DONE and sought.pop(item, None) == SKIPPED:
                yield Violation("seek undone", f"{item} was skipped, but took effect at {time:.3f}")
        for item, kind in sought.items():
            if kind == REPLAYED:
                yield Violation("seek undone", f"{item} was not replayed")


CHECKS = (records_take_effect_once_and_in_order, resolved_seeks_are_not_undone)
