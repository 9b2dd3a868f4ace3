"""The transaction coordinator's state for one transactional id (KIP-98, KIP-360, KIP-890)."""

from collections.abc import Iterable

from kiel.testing.state import batch_format
from kiel.testing.state.errors import codes
lazy from kiel.testing.state.cluster import ClusterState
lazy from kiel.type_aliases import TP

type Producer = tuple[int, int]  # id and epoch

EMPTY = "empty"
ONGOING = "ongoing"
COMMITTED = "committed"
ABORTED = "aborted"
STATE_NAMES = {EMPTY: "Empty", ONGOING: "Ongoing", COMMITTED: "CompleteCommit", ABORTED: "CompleteAbort"}

# The last 16-bit epoch is reserved for markers.
MAX_EPOCH = 2**15 - 2
NO_PRODUCER = (-1, -1)


class TransactionalId:
    """Methods that take a producer's (id, epoch) return an error code, or 0."""

    def __init__(self, cluster: ClusterState) -> None:
        self.cluster = cluster
        self.producer_id = cluster.new_producer_id()
        self.epoch = -1
        self.state = EMPTY
        self.timeout_ms = 0
        self.start_time_ms = -1
        self.partitions: set[TP] = set()
        self.groups: set[str] = set()
        # The producer before the last epoch bump, which may retry or recover, unless it was fenced
        self._previous = NO_PRODUCER

    def producer_error(self, producer: Producer) -> int:
        # An id without an epoch was never initialized, so Kafka would not know it.
        if producer[0] != self.producer_id or self.epoch < 0:
            return codes.INVALID_PRODUCER_ID_MAPPING
        return 0 if producer[1] == self.epoch else codes.PRODUCER_FENCED

    def initialize(self, producer: Producer, timeout_ms: int) -> int:
        """Bump the epoch. An open transaction is aborted first, even for a stale epoch, and the caller retries."""
        if not 0 < timeout_ms <= self.cluster.broker_configs.integer("transaction.max.timeout.ms"):
            return codes.INVALID_TRANSACTION_TIMEOUT
        if self.state == ONGOING and (producer in (NO_PRODUCER, self._previous) or producer[0] == self.producer_id):
            self._fence()
            return codes.CONCURRENT_TRANSACTIONS
        if producer == NO_PRODUCER or self.epoch < 0:
            self._bump_epoch()
            self._previous = NO_PRODUCER
        elif producer == (self.producer_id, self.epoch):
            self._bump_epoch()
        elif producer != self._previous:
            return codes.PRODUCER_FENCED
        self.state = EMPTY
        self.timeout_ms = timeout_ms
        return 0

    def add(self, partitions: Iterable[TP] = (), groups: Iterable[str] = ()) -> None:
        """Add partitions or consumer groups to the transaction, and begin it if necessary."""
        if self.state != ONGOING:
            self.state = ONGOING
            self.start_time_ms = self.cluster.timers.timestamp()
            self.cluster.timers.start(self, self.timeout_ms, self._fence)
        self.partitions.update(partitions)
        self.groups.update(groups)

    def end(self, producer: Producer, committed: bool, bumps_epoch: bool) -> int:
        """Handle EndTxn or its retry. With `bumps_epoch` (KIP-890), an abort needs no open transaction."""
        outcome = COMMITTED if committed else ABORTED
        is_retry = bumps_epoch and producer == self._previous and self.state in (COMMITTED, ABORTED)
        if not is_retry:
            code = self.producer_error(producer)
            if code:
                return code
            if self.state == ONGOING or (bumps_epoch and not committed):
                self.complete(outcome, bumps_epoch)
            elif bumps_epoch:
                return codes.INVALID_TXN_STATE
        return 0 if self.state == outcome else codes.INVALID_TXN_STATE

    def complete(self, outcome: str, bumps_epoch: bool) -> None:
        """Write the markers, and apply or discard the transaction's offsets."""
        cluster = self.cluster
        committed = outcome == COMMITTED
        cluster.timers.cancel(self)
        marker = batch_format.marker(self.producer_id, self.epoch + bumps_epoch, committed, cluster.timers.timestamp())
        for topic, partition in self.partitions:
            if cluster.has_partition(topic, partition):
                cluster.write(topic, partition, marker)
        for name in self.groups:
            cluster.group(name, create=False).end_transaction(self.producer_id, committed)
        self.state = outcome
        self.partitions = set()
        self.groups = set()
        if bumps_epoch:
            self._bump_epoch()

    def _fence(self) -> None:
        """Abort the transaction without its producer. Only with KIP-890 can that producer recover its epoch."""
        self.complete(ABORTED, bumps_epoch=True)
        if self.cluster.features.get("transaction.version", 0) < 2:
            self._previous = NO_PRODUCER

    def _bump_epoch(self) -> None:
        self._previous = self.producer_id, self.epoch
        if self.epoch < MAX_EPOCH:
            self.epoch += 1
        else:
            self.producer_id = self.cluster.new_producer_id()
            self.epoch = 0
