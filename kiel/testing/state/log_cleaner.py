"""Log compaction, by the rules of Kafka's log cleaner (KIP-58, KIP-98, KIP-534).

One pass keeps the latest record of each key and removes aborted records. It gives a tombstone a delete horizon, and a
later pass removes the tombstone once that time has come. A transaction marker gets its horizon in the first pass that
finds none of its transaction's batches. Consumers therefore have ``delete.retention.ms`` to see either.
"""

from kiel.testing.state import batch_format
lazy from kiel.testing.state.batch_format import AnyBatch
lazy from kiel.testing.state.log import PartitionLog, StoredBatch


class LogCleaner:
    """One pass over a partition. The whole log is cleanable, as if its active segment had just been rolled."""

    def __init__(self, log: PartitionLog, now: int, delete_retention_ms: int, min_lag_ms: int) -> None:
        self._log = log
        self._now = now
        self._horizon = min(now + delete_retention_ms, 2**63 - 1)
        self._end = self._first_uncleanable(min_lag_ms)
        self._latest: dict[bytes, int] = {}  # the offset of each key's latest record
        self._in_transaction: set[int] = set()  # the producers with batches since their last marker
        self._empty_transactions: set[int] = set()  # the offsets of their markers

    def _first_uncleanable(self, min_lag_ms: int) -> int:
        stable = self._log.last_stable_offset
        end = self._log.start
        for stored, batch, _ in self._log.scan(end, stable):
            if stored.last_offset >= stable or (min_lag_ms and batch.max_timestamp > self._now - min_lag_ms):
                break
            end = stored.last_offset + 1
        return end

    def run(self) -> None:
        log = self._log
        if self._end == log.start:
            return
        for _, batch, is_aborted in log.scan(log.start, self._end):
            if not (is_aborted or batch.is_control):
                self._latest.update((key, offset) for offset, _, key, _, _ in batch_format.rows(batch))
        retained: list[StoredBatch] = []
        for stored, batch, is_aborted in log.scan(log.start, self._end):
            data = self._clean(stored, batch, is_aborted)
            if data is not None:
                retained.append(stored._replace(data=data))
        log.replace_cleaned(self._end, retained, self._empty_transactions)

    def _clean(self, stored: StoredBatch, batch: AnyBatch, is_aborted: bool) -> bytes | None:
        """Return what remains of a batch, if anything."""
        has_expired = batch.delete_horizon is not None and batch.delete_horizon <= self._now
        offsets: set[int] = set()
        needs_horizon = False
        if batch.is_control:
            needs_horizon = batch.producer_id not in self._in_transaction
            self._in_transaction.discard(batch.producer_id)
            if needs_horizon:
                self._empty_transactions.add(stored.base_offset)
            if batch.count and not (needs_horizon and has_expired):
                offsets.add(stored.base_offset)
        else:
            if batch.is_transactional:
                self._in_transaction.add(batch.producer_id)
            for offset, _, key, value, _ in () if is_aborted else batch_format.rows(batch):
                if key is not None and self._latest[key] == offset and not (value is None and has_expired):
                    offsets.add(offset)
                    needs_horizon = needs_horizon or value is None
        if not offsets and not self._keeps_header(stored, batch):
            return None
        horizon = batch.delete_horizon
        if needs_horizon and horizon is None:
            horizon = self._horizon
        if len(offsets) == batch.count and horizon == batch.delete_horizon:
            return stored.data
        data = stored.data if batch.magic == 2 else batch_format.upgraded(batch, stored.base_offset)
        return batch_format.filtered(data, offsets, horizon)

    def _keeps_header(self, stored: StoredBatch, batch: AnyBatch) -> bool:
        """An empty batch preserves its producer's epoch and sequence, or lets consumers reach the end offset."""
        if stored.last_offset + 1 == self._end:
            return True
        producer = self._log.producers.get(batch.producer_id)
        if producer is None:
            return False
        if producer.last_offset is None:
            return batch.is_control and batch.producer_epoch == producer.epoch
        return stored.last_offset == producer.last_offset
