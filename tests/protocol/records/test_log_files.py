"""Segments of real brokers' logs, in all formats: kiel reads the records that are known to be in them.

They are in ``logs``, and all their bytes are Apache's. ``python -m tests.support.log_files`` made them, with the
console producer and the broker of each version, and makes them anew (it takes Java and Maven, and a minute).
"""
import pytest

from kiel import compression
from tests.support import log_files
from tests.support.consoles import batches

# {version: (magic, its codecs in the order in which they are in the log)}
OLD_CODECS = ("none", "gzip", "snappy", "lz4")
FORMATS = {
    "0.8.2.2": (0, OLD_CODECS),
    "0.9.0.1": (0, OLD_CODECS),
    "0.10.2.2": (1, OLD_CODECS),
    "1.1.1": (2, OLD_CODECS),
    "2.8.2": (2, OLD_CODECS + ("zstd",)),
    "3.9.2": (2, OLD_CODECS + ("zstd",)),
    "4.4.0": (2, OLD_CODECS + ("zstd",)),
}
ALL = [(version, codec) for version in sorted(FORMATS) for codec in FORMATS[version][1]]


@pytest.mark.parametrize("version, codec", ALL)
def test_a_log_has_the_known_records(version, codec):
    found = []
    for batch in batches(log_files.segment(version)):
        if batch.codec == compression.number(codec):
            found += records_of(batch)
    first = FORMATS[version][1].index(codec) * len(log_files.CONTENTS)
    times = log_files.times(version)
    assert found == [
        (offset, times[offset] if times else -1, key, value)
        for offset, (key, value) in enumerate(log_files.CONTENTS, first)
    ]


@pytest.mark.parametrize("version", sorted(FORMATS))
def test_a_logs_headers_tell_its_formats(version):
    """So much can be read without any codec's library."""
    magic, codecs = FORMATS[version]
    found = batches(log_files.segment(version))
    kinds = [(batch.magic, compression.name(batch.codec)) for batch in found]
    assert sorted(set(kinds), key=kinds.index) == [(magic, codec) for codec in codecs]
    assert found[-1].next_offset == len(log_files.CONTENTS) * len(codecs)
    assert sum(batch.size for batch in found) == len(log_files.segment(version))


def records_of(batch):
    """[(offset, timestamp, key, value)]"""
    found = []
    for columns in batch.columns():
        if columns is not None:
            found += zip(columns.offsets, columns.timestamps, columns.keys, columns.values)
    return found
