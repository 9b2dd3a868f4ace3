"""kiel's message sets and those of the Java client 3.9.2, the last one that writes them: each reads the other's."""

import binascii
import os

import pytest

from kiel.protocol import records
from tests.protocol.records import craft
from tests.support import java, needs, process

pytestmark = [pytest.mark.release, pytest.mark.kafka]

KAFKA = "3.9.2"
SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "MessageSets.java")

FORMATS = [each for each in craft.FORMATS if each[0] != 2]
NOW = 1700000000000
# (magic, codec, the broker's time or -1), which magic 0 doesn't have
TIMED = [each + (time,) for each in FORMATS for time in (-1, NOW + 5)[: each[0] + 1]]
CONTENTS = [None, b"", b"x", b"v" * 200, bytes(bytearray(range(256))) * 300]
# (timestamp, key, value)
RECORDS = [
    (NOW + 100 * place - 7 * place * place, key, value)
    for place, (key, value) in enumerate((key, value) for key in CONTENTS for value in CONTENTS)
]
# (the first offset of the set, and those of the records): without and with gaps, as compaction leaves them
WHOLE = (0, list(range(len(RECORDS))))
COMPACTED = (100, [100 + place * place for place in range(len(RECORDS))])


def to_text(content):
    return "-" if content is None else binascii.hexlify(content).decode("ascii")


def line_of(rows):
    return " ".join("%d,%d,%s,%s" % (row[0], row[1], to_text(row[2]), to_text(row[3])) for row in rows)


def written(magic, codec):
    builder = records.builder(magic, codec)
    for one in RECORDS:
        builder.append(*one)
    return builder.build()


class Asked(object):
    """What is asked of Java, all in one process; ``answer`` is given the same words."""

    def __init__(self, lines):
        needs.kafka(KAFKA)
        text = "".join(line + "\n" for line in lines).encode("ascii")
        answers = process.run(java.command(SOURCE, KAFKA), input=text, timeout=100).decode("ascii").splitlines()
        assert len(answers) == len(lines)
        self._answers = dict(zip(lines, answers))

    def answer(self, line):
        return self._answers[line]


def write_line(magic, codec, append_time, offsets):
    base, each = offsets
    rows = [(offset,) + one for offset, one in zip(each, RECORDS)]
    return "write %d %d %d %d %s" % (magic, codec, append_time, base, line_of(rows))


def read_line(magic, codec):
    return "read " + to_text(written(magic, codec))


@pytest.fixture(scope="module")
def asked():
    lines = [read_line(*each) for each in FORMATS]
    lines += [write_line(*(each + (offsets,))) for each in TIMED for offsets in (WHOLE, COMPACTED)]
    return Asked(lines)


@pytest.mark.parametrize("magic, codec", FORMATS)
def test_java_reads_what_kiel_writes(asked, magic, codec):
    rows = [(offset, one[0] if magic else -1) + one[1:] for offset, one in enumerate(RECORDS)]
    assert asked.answer(read_line(magic, codec)) == line_of(rows)


@pytest.mark.parametrize("offsets", [WHOLE, COMPACTED], ids=["whole", "compacted"])
@pytest.mark.parametrize("magic, codec, append_time", TIMED)
def test_kiel_reads_what_java_writes(asked, magic, codec, append_time, offsets):
    data = binascii.unhexlify(asked.answer(write_line(magic, codec, append_time, offsets)))
    timestamps = [-1 if not magic else one[0] if append_time < 0 else append_time for one in RECORDS]
    expected = [(offset, when) + one[1:] + ((),) for offset, when, one in zip(offsets[1], timestamps, RECORDS)]
    assert craft.rows(data) == expected
    for found in records.batches(craft.span(data)):
        assert found.timestamp_type == (1 if append_time >= 0 else 0)


@pytest.mark.parametrize("magic", [0, 1])
def test_both_write_the_same_bytes(asked, magic):
    assert to_text(written(magic, 0)) == asked.answer(write_line(magic, 0, -1, WHOLE))


@pytest.mark.parametrize("magic, codec", [each for each in FORMATS if each[1]])
def test_both_write_the_same_wrapper(asked, magic, codec):
    ours, theirs = written(magic, codec), binascii.unhexlify(asked.answer(write_line(magic, codec, -1, WHOLE)))
    # All but lengths and checksum up to the compressed bytes.
    behind = 18 + 8 * magic + 4
    assert (ours[:8], ours[16:behind]) == (theirs[:8], theirs[16:behind])
