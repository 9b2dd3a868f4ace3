"""What a consumer knows about the broker that serves one partition: its leader, or a preferred read replica."""

from kiel.consuming.partitions.leader_epochs import UNKNOWN
lazy from kiel.consuming.fetching.broker_loop import BrokerLoop


class PartitionLeader:
    """Only its methods change it.

    ``in_doubt`` and ``not_before`` decide whether the partition is fetched. Change them through the PartitionReader,
    which notifies its watcher.
    """

    def __init__(self) -> None:
        self.loop: BrokerLoop | None = None
        self.fetched_since = 0.0  # when the loop began to include the partition in every fetch
        self.replica: int | None = None  # the broker id of the preferred read replica (KIP-392)
        self.replica_until = 0.0
        self.epoch = UNKNOWN  # according to the metadata
        self.in_doubt = False  # the leader must confirm the fetched offsets before the next fetch (KIP-320)
        self.behind_since: float | None = None  # since when `epoch` has been older than a fetched record's
        self.confirmed_id: int | None = None  # the leader after a witness was asked about an invalid offset
        self.failures = 0  # consecutive errors
        self.not_before = 0.0  # the earliest time for the next request
        self.high_watermark: int | None = None
        self.last_stable_offset: int | None = None
        self.end_known_at = float("-inf")  # the start of the last successful end offset lookup

    # -- routing

    def route_to(self, loop: BrokerLoop | None) -> None:
        self.loop = loop

    def start_fetching(self, now: float) -> None:
        self.fetched_since = now

    def use_replica(self, broker_id: int, until: float) -> None:
        self.replica = broker_id
        self.replica_until = until

    def leave_replica(self) -> None:
        self.replica = None

    # -- leader changes

    def follow(self, epoch: int, fetched_epoch: int) -> None:
        """The leader has `epoch` now, and the last fetched record has `fetched_epoch`."""
        self.epoch = epoch
        self.behind_since = None
        self.in_doubt = fetched_epoch != epoch and UNKNOWN not in (fetched_epoch, epoch)

    def note_stale_metadata(self, now: float) -> None:
        if self.behind_since is None:
            self.behind_since = now

    def trust(self) -> None:
        self.in_doubt = False

    def confirm(self, broker_id: int | None) -> None:
        """Trust this broker's out-of-range errors until the next seek or successful fetch."""
        self.confirmed_id = broker_id

    # -- backoff

    def delay_until(self, time: float) -> None:
        self.not_before = time

    def note_failure(self) -> None:
        self.failures += 1

    def note_success(self) -> None:
        self.failures = 0
        self.confirmed_id = None

    def clear_backoff(self) -> None:
        self.failures = 0
        self.not_before = 0.0

    # -- end offsets

    def set_end_offsets(self, high_watermark: int, last_stable_offset: int) -> None:
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset

    def note_end_lookup(self, requested_at: float) -> None:
        self.end_known_at = requested_at
