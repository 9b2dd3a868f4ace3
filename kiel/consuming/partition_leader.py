"""What a consumer knows about the broker that serves one partition: its leader, or a preferred read replica."""

from kiel.consuming.leader_epochs import UNKNOWN

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401

    from kiel.consuming.broker_loop import BrokerLoop  # noqa: F401


class PartitionLeader(object):
    """Only its methods change it.

    ``in_doubt`` and ``not_before`` decide whether the partition is fetched. Change them through the PartitionReader,
    which notifies its watcher.
    """

    def __init__(self):
        # type: () -> None
        self.loop = None  # type: Optional[BrokerLoop]
        self.fetched_since = 0.0  # when the loop began to include the partition in every fetch
        self.replica = None  # type: Optional[int]  # the broker id of the preferred read replica (KIP-392)
        self.replica_until = 0.0
        self.epoch = UNKNOWN  # according to the metadata
        self.in_doubt = False  # the leader must confirm the fetched offsets before the next fetch (KIP-320)
        self.behind_since = None  # type: Optional[float]  # since when `epoch` has been older than a fetched record's
        self.confirmed_id = None  # type: Optional[int]  # the leader after a witness was asked about an invalid offset
        self.failures = 0  # consecutive errors
        self.not_before = 0.0  # the earliest time for the next request
        self.high_watermark = None  # type: Optional[int]
        self.last_stable_offset = None  # type: Optional[int]
        self.end_known_at = float("-inf")  # the start of the last successful end offset lookup

    # -- routing

    def route_to(self, loop):
        # type: (Optional[BrokerLoop]) -> None
        self.loop = loop

    def start_fetching(self, now):
        # type: (float) -> None
        self.fetched_since = now

    def use_replica(self, broker_id, until):
        # type: (int, float) -> None
        self.replica = broker_id
        self.replica_until = until

    def leave_replica(self):
        # type: () -> None
        self.replica = None

    # -- leader changes

    def follow(self, epoch, fetched_epoch):
        # type: (int, int) -> None
        """The leader has `epoch` now, and the last fetched record has `fetched_epoch`."""
        self.epoch = epoch
        self.behind_since = None
        self.in_doubt = fetched_epoch != epoch and UNKNOWN not in (fetched_epoch, epoch)

    def note_stale_metadata(self, now):
        # type: (float) -> None
        if self.behind_since is None:
            self.behind_since = now

    def trust(self):
        # type: () -> None
        self.in_doubt = False

    def confirm(self, broker_id):
        # type: (Optional[int]) -> None
        """Trust this broker's out-of-range errors until the next seek or successful fetch."""
        self.confirmed_id = broker_id

    # -- backoff

    def delay_until(self, time):
        # type: (float) -> None
        self.not_before = time

    def note_failure(self):
        # type: () -> None
        self.failures += 1

    def note_success(self):
        # type: () -> None
        self.failures = 0
        self.confirmed_id = None

    def clear_backoff(self):
        # type: () -> None
        self.failures = 0
        self.not_before = 0.0

    # -- end offsets

    def set_end_offsets(self, high_watermark, last_stable_offset):
        # type: (int, int) -> None
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset

    def note_end_lookup(self, requested_at):
        # type: (float) -> None
        self.end_known_at = requested_at
