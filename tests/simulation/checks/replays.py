"""``kiel replay`` gives each dead letter's original record to the handler of its own consumer group."""

import collections

from tests.simulation.history import APPLIED, Violation

# A kind of Condition, whose subject is a ReplayRun
REPLAYS = "an operator replays dead letters"

# `records` are the topic's Records, and `rejected` those that became dead letters. `calls` has the (id, topic,
# partition, offset) of each record that a handler has received, and `handled` the ids of those that it has finished.
ReplayRun = collections.namedtuple("ReplayRun", "records rejected calls handled")


def replayed_dead_letters_reach_the_handler(history):
    """Manual: "redelivers dead letters to their own consumer group only"."""
    for run in history.subjects(REPLAYS, 0, history.now()):
        for record in run.rejected:
            yield APPLIED
            if record.id not in run.handled:
                where = f"{record.topic}[{record.partition}] offset {record.offset}"
                yield Violation("replayed dead letter lost", f"r{record.id} at {where}")


def handlers_get_the_original_record(history):
    """Manual: "The handler gets the original topic, offset and timestamp"."""
    for run in history.subjects(REPLAYS, 0, history.now()):
        originals = {(each.id, each.topic, each.partition, each.offset) for each in run.records}
        for call in run.calls:
            yield APPLIED
            if call not in originals:
                yield Violation("handler got a record that is not its topic's", "r%d as %s[%d] offset %d" % call)


CHECKS = (replayed_dead_letters_reach_the_handler, handlers_get_the_original_record)
