"""The workloads that a seed chooses from. Each combines applications that use only kiel's public API."""

import dataclasses
from collections.abc import Callable

from tests.simulation.faults import FAULTS
from tests.simulation.workloads import (
    consumer_operations,
    group_members,
    grouped_members,
    groups,
    manual_workers,
    operation,
    pauses,
    processing,
    processing_operations,
    processing_tour,
    producers,
    replays,
    share_groups,
    share_operations,
    single_consumers,
    sinks,
    skips,
    start_positions,
    subscriptions,
    tables,
    transactions,
    transform,
)


@dataclasses.dataclass
class Workload:
    """``run(world)`` returns when its applications have finished.

    A seed picks one of ``releases`` and of ``fault_seconds``. It picks ``favoured_faults`` more often than others, and
    ``extra_faults`` as often. If the workload ``is_varied``, its settings come from ``setting_ranges``. Its
    ``fixed_settings`` keep their short values. It takes no seeds from the workloads that it ``spares``.
    ``mild_share`` is the probability of ``Settings.is_mild``, and ``old_broker_share`` that of Kafka 0.10 instead.
    """

    run: Callable
    weight: int
    topics: tuple
    releases: tuple = ("4", "4", "3.9", "3.9", "2.4")
    excluded_faults: tuple = ()
    favoured_faults: tuple = ()
    fault_seconds: tuple = (5, 10, 15)
    extra_faults: tuple = ()
    is_varied: bool = False
    fixed_settings: tuple = ()
    spares: tuple = ()
    mild_share: float = 0
    old_broker_share: float = 0


# Consumers have no guarantee for a log that is replaced under their offsets.
_LOG_REPLACEMENTS = ("recreated_topic", "replaced_cluster")
_PRODUCER_FAULTS = ("message_size_limit", "request_size_limit", "write_denied", "slow_replication")


def _operations(run, weight, releases=("4", "3.9")):
    """Kafka 2.8 added the topic ids by which clients notice a recreated topic."""
    excluded = tuple(name for name in FAULTS if name not in operation.START_UP_FAULTS)
    options = dict(fault_seconds=(0.3, 1), is_varied=True, fixed_settings=operation.FIXED_SETTINGS)
    # The tour needs all of its quick seeds for the pairs of options.
    return Workload(run, weight, (groups.INPUT,), releases, excluded, spares=("tour",), **options)


WORKLOADS = {
    "produce": Workload(
        producers.run,
        13,
        producers.TOPICS,
        producers.RELEASES,
        favoured_faults=producers.FAVOURED_FAULTS,
        extra_faults=producers.EXTRA_FAULTS,
        is_varied=True,
    ),
    "transactions": Workload(
        transactions.run,
        13,
        producers.TOPICS,
        favoured_faults=transactions.FAVOURED_FAULTS,
        extra_faults=producers.EXTRA_FAULTS,
        is_varied=True,
    ),
    "group": Workload(
        group_members.run,
        15,
        producers.TOPICS,
        group_members.RELEASES,
        extra_faults=group_members.EXTRA_FAULTS,
        is_varied=True,
        excluded_faults=_LOG_REPLACEMENTS + _PRODUCER_FAULTS,
        favoured_faults=("unclean_election", "freeze", "silent_coordinator"),
        mild_share=0.4,
        old_broker_share=0.1,
        # A group needs a few seconds to form, and again after each fault.
        fault_seconds=(10, 10, 14),
    ),
    "grouped": Workload(
        grouped_members.run,
        10,
        producers.TOPICS,
        extra_faults=group_members.LOG_FAULTS,
        is_varied=True,
        excluded_faults=_LOG_REPLACEMENTS + _PRODUCER_FAULTS,
        favoured_faults=("unclean_election", "freeze"),
        mild_share=0.3,
        old_broker_share=0.25,
        fault_seconds=(10, 10, 14),
    ),
    "single": Workload(
        single_consumers.run,
        9,
        producers.TOPICS,
        group_members.RELEASES,
        extra_faults=single_consumers.EXTRA_FAULTS,
        is_varied=True,
        excluded_faults=(*_LOG_REPLACEMENTS, *_PRODUCER_FAULTS, "coordinator_move"),
        favoured_faults=("unclean_election", "leader_move"),
        old_broker_share=0.2,
    ),
    # Kafka cannot fence the group members of a transaction before 2.5.
    "transform": Workload(
        transform.run, 8, transform.TOPICS, ("4", "3.9"), _LOG_REPLACEMENTS, transform.FAVOURED_FAULTS, is_varied=True
    ),
    # The tour and the operations of process() set their own size limits, for the retry and dead-letter topics only.
    "process": Workload(
        processing.run,
        7,
        (groups.INPUT,),
        excluded_faults=(*_LOG_REPLACEMENTS, "message_size_limit"),
        favoured_faults=processing.FAVOURED_FAULTS,
        extra_faults=processing.EXTRA_FAULTS,
        is_varied=True,
        fixed_settings=processing.FIXED_SETTINGS,
    ),
    "tour": Workload(
        processing_tour.run,
        5,
        (groups.INPUT,),
        excluded_faults=(*_LOG_REPLACEMENTS, "message_size_limit"),
        fault_seconds=(1, 5),
        is_varied=True,
        fixed_settings=processing.FIXED_SETTINGS,
    ),
    "share": Workload(
        share_groups.run, 12, share_groups.TOPICS, ("4",), share_groups.EXCLUDED_FAULTS, ("freeze",), is_varied=True
    ),
    "table": Workload(tables.run, 7, tables.TOPICS, tables.RELEASES, tables.EXCLUDED_FAULTS, is_varied=True),
    "subscribe": Workload(
        subscriptions.run,
        7,
        subscriptions.TOPICS,
        excluded_faults=_LOG_REPLACEMENTS + _PRODUCER_FAULTS,
        favoured_faults=("close", "freeze"),
    ),
    "process-operations": _operations(processing_operations.run, 7),
    "group-operations": _operations(consumer_operations.run, 4),
    "share-operations": _operations(share_operations.run, 4, ("4",)),
    "start": Workload(
        start_positions.run,
        5,
        start_positions.TOPICS,
        ("4", "3.9"),
        _LOG_REPLACEMENTS + _PRODUCER_FAULTS,
        # The group starts after five seconds, when the first records are old.
        fault_seconds=(12, 18),
        # It would take seeds in ONCE_FAILED from the last two.
        spares=("tour", "group", "produce"),
    ),
    "sink": Workload(
        sinks.run, 3, sinks.TOPICS, excluded_faults=tuple(FAULTS), fault_seconds=(1,), spares=("tour", "process")
    ),
}
# These would take seeds in ONCE_FAILED from the workloads that they spare.
WORKLOADS["manual"] = dataclasses.replace(
    WORKLOADS["group"], run=manual_workers.run, weight=3, spares=("tour", "process", "grouped")
)
WORKLOADS["manual-transform"] = dataclasses.replace(
    WORKLOADS["transform"],
    run=manual_workers.run_transform,
    weight=4,
    spares=("tour", "process", "share", "transactions", "group", "grouped"),
)
WORKLOADS["group-skip"] = Workload(
    skips.run,
    2,
    skips.TOPICS,
    excluded_faults=tuple(name for name in FAULTS if name not in skips.FAULTS),
    fault_seconds=(10, 20),
    spares=("tour",),
)
WORKLOADS["group-pause"] = Workload(
    pauses.run,
    3,
    pauses.TOPICS,
    ("4", "3.9"),
    excluded_faults=tuple(name for name in FAULTS if name not in pauses.FAULTS),
    old_broker_share=0.2,
    spares=("tour", "produce", "group", "grouped"),
)
WORKLOADS["replay"] = Workload(
    replays.run,
    3,
    replays.TOPICS,
    excluded_faults=tuple(name for name in FAULTS if name not in replays.FAULTS),
    # The members look for a new replay topic every 10 s.
    fault_seconds=(20, 30),
    spares=("tour", "grouped", "process", "produce", "share"),
)
