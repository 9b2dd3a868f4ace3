"""What kiel compresses, Java's client reads, and the reverse: each codec, in each message format."""
import binascii
import os
import random

import pytest

from kiel import compression
from tests.compression import codecs
from tests.support import java, needs, process

pytestmark = [pytest.mark.release, pytest.mark.kafka]

SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "Codecs.java")
LIMIT = 1000000
# Only record batches can be compressed by zstd.
FORMATS = [(name, magic) for name in codecs.NAMES for magic in (0, 1, 2) if magic == 2 or name != "zstd"]


def plains():
    chance = random.Random(6)
    noise = bytearray(chance.randrange(256) for _ in range(70000))
    lines = b"".join(b"%d of a few thousand different lines\n" % chance.randrange(5000) for _ in range(6000))
    return [b"", b"a", bytes(noise), lines, b"\0" * 300000]


def ask(questions):
    """What Java answers to lists of words, the last being bytes; one process is asked them all."""
    needs.kafka()
    lines = [" ".join(words[:-1]) + " =" + binascii.hexlify(words[-1]).decode("ascii") + "\n" for words in questions]
    answers = process.run(java.command(SOURCE), input="".join(lines).encode("ascii"), timeout=100)
    return [line[1:] for line in answers.decode("utf-8").splitlines()]


def test_java_reads_what_kiel_writes():
    cases = [
        (plain, name, level, magic)
        for plain in plains() for name, magic in FORMATS for level in codecs.LEVELS[name]
    ]
    answers = ask([
        ("read", name, str(magic), compression.compress(compression.number(name), plain, level, magic))
        for plain, name, level, magic in cases
    ])
    assert len(answers) == len(cases)
    for (plain, name, level, magic), answer in zip(cases, answers):
        assert answer == binascii.hexlify(plain).decode("ascii"), (len(plain), name, level, magic)


def test_java_reads_small_batches():
    cases = [
        (plain[:compression.SMALL_BYTES], name, level)
        for plain in plains() for name, magic in FORMATS if magic == 2 for level in codecs.LEVELS[name]
    ]
    answers = ask([
        ("read", name, "2", compression.compressor(compression.number(name), level)(plain))
        for plain, name, level in cases
    ])
    assert cases and answers == [binascii.hexlify(plain).decode("ascii") for plain, _, _ in cases]


def test_kiel_reads_what_java_writes():
    cases = [(plain, name, magic) for plain in plains() for name, magic in FORMATS]
    answers = ask([("write", name, str(magic), plain) for plain, name, magic in cases])
    assert len(answers) == len(cases)
    for (plain, name, magic), answer in zip(cases, answers):
        packed = binascii.unhexlify(answer)
        assert compression.decompress(compression.number(name), packed, LIMIT) == plain, (len(plain), name, magic)


def test_frames_begin_with_the_same_bytes_as_java_s():
    """The headers of xerial's framing, and of lz4 with its checksum, right and wrong."""
    cases = [(name, magic, {"snappy": 16, "lz4": 7}[name]) for name, magic in FORMATS if name in ("snappy", "lz4")]
    answers = ask([("write", name, str(magic), b"plain") for name, magic, _ in cases])
    for (name, magic, size), answer in zip(cases, answers):
        ours = compression.compress(compression.number(name), b"plain", magic=magic)
        assert ours[:size] == binascii.unhexlify(answer)[:size], (name, magic)
