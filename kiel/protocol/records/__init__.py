"""Records in all of Kafka's formats: reading them a batch at a time as columns, and building batches.

Since Kafka 0.11 they are in record batches (KIP-98, magic 2); before that they were messages (magic 0, and 1 from
Kafka 0.10 on).

    for batch in records.batches(span):
        for columns in batch.columns():
            if columns is not None:
                use(columns.offsets, columns.values)

    builder = records.builder(magic=2, codec=1)
    builder.append(timestamp, key, value, [("name", b"value")])
    data = builder.build()

``implementation`` says which implementation of the hot path is in use, "compiled" or "pure" (in Python).
"""

from kiel.protocol.records.batch import HEADER, Batch
from kiel.protocol.records.building import BatchBuilder, MessageSetBuilder, builder
from kiel.protocol.records.chosen import (
    Blank,
    Record,
    content_size,
    convert,
    implementation,
    record_size,
    to_headers,
    with_content,
)
from kiel.protocol.records.conversion import to_bytes
from kiel.protocol.records.message_set import MessageSet
from kiel.protocol.records.spans import AbortedTransactions, batches, ends, first_size, next_run

__all__ = (
    "EMPTY_BYTES", "Batch", "BatchBuilder", "Blank", "MessageSet", "MessageSetBuilder", "Record", "batches", "builder",
    "ends", "first_size", "implementation", "record_size", "AbortedTransactions", "next_run", "content_size", "convert",
    "with_content", "to_bytes", "to_headers",
)  # fmt: skip

# What a batch takes beside its records.
EMPTY_BYTES = HEADER.size
