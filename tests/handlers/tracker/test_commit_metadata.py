"""Commit metadata survives a round trip, respects the size limit, and is ignored if it is invalid."""

import base64
import random
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.handlers.tracker import commit_metadata
from kiel.handlers.tracker.commit_metadata import CommitMetadata


@st.composite
def metadata_values(draw):
    offset = draw(st.integers(0, 2**62))
    position = offset
    done = []
    attempts = {}
    for unfinished, length in draw(st.lists(st.tuples(st.integers(1, 300), st.integers(1, 300)), max_size=200)):
        if draw(st.booleans()):
            attempts[position] = draw(st.integers(1, 50))
        done.append((position + unfinished, position + unfinished + length))
        position += unfinished + length
    not_before = {each: 1.8e9 + count / 2 for each, count in attempts.items() if count % 3}
    backoffs = {each: draw(st.integers(1, 10**5)) / 10 for each in not_before if draw(st.booleans())}
    return CommitMetadata(offset, draw(st.integers(0, 9)), done, attempts, not_before, backoffs)


@given(metadata_values())
def test_metadata_round_trips_as_ascii(original):
    text = commit_metadata.write(original, 10**9)
    assert text.isascii()
    end = max([stop for _, stop in original.done] + [original.offset + 1])
    assert commit_metadata.read(text, original.offset, end) == original


@given(metadata_values(), st.integers(0, 300))
def test_truncation_drops_highest_offsets(original, limit):
    """Truncated metadata never exceeds the limit, and contains only entries of the original."""
    text = commit_metadata.write(original, limit)
    assert len(text) <= limit or not text
    found = commit_metadata.read(text, original.offset, 2**63)
    assert found.done == original.done[: len(found.done)]
    assert found.attempts.items() <= original.attempts.items()
    assert set(found.not_before) == set(original.not_before).intersection(found.attempts)


@given(metadata_values(), st.integers(0, 5000))
def test_padding_nearly_reaches_the_limit_and_keeps_the_contents(original, limit):
    text = commit_metadata.write(original, 10**9, is_required=True)
    padded = commit_metadata.padded(text, limit)
    assert commit_metadata.read(padded, original.offset, 2**63) == original
    assert limit - 16 < len(padded) <= limit or (padded == text and limit < len(text) + 50)


@given(metadata_values())
def test_offset_ranges_within_the_byte_budget_always_fit(original):
    """This holds for any size limit, regardless of the metadata's other sections."""
    lengths = []
    position = original.offset
    for first, stop in original.done:
        lengths += [first - position, stop - first]
        position = stop
    needed = commit_metadata.max_varint_bytes(len(lengths), sum(lengths))
    limit = next(limit for limit in range(0, 10**5, 4) if commit_metadata.room(limit) >= needed)
    assert len(commit_metadata.write(original, limit, is_exact=True)) <= limit


def test_truncation_nearly_fills_the_limit():
    rng = random.Random(1)
    position = 0
    ranges = []
    for _ in range(10000):
        first = position + rng.randint(1, 99)
        position = first + rng.randint(1, 99)
        ranges.append((first, position))
    original = CommitMetadata(0, 0, ranges, {})
    assert len(commit_metadata.write(original, 10**9)) > 2 * commit_metadata.MAX_CHARACTERS
    assert 0.95 < len(commit_metadata.write(original)) / commit_metadata.MAX_CHARACTERS <= 1


@pytest.mark.parametrize(
    "text",
    [
        "",
        "committed by kiel@web1:1",
        "kiel1:",
        "kiel1:?",
        "kiel2:abcd",
        "kiel1:" + "A" * 100,
        "kiel1:ü",
        "kiel1:" + base64.b64encode(zlib.compress(b"\x05")).decode(),
        "kiel1:" + base64.b64encode(zlib.compress(b"\xff" * 100)).decode(),
    ],
)
def test_foreign_or_corrupt_metadata_is_ignored(text):
    assert commit_metadata.read(text, 5, 100) == CommitMetadata(5, 0, [], {})


def test_metadata_for_other_offsets_is_ignored():
    text = commit_metadata.write(CommitMetadata(5, 1, [(7, 9)], {5: 2}))
    assert commit_metadata.read(text, 5, 9).done == [(7, 9)]
    assert commit_metadata.read(text, 6, 9) == CommitMetadata(6, 0, [], {})
    assert commit_metadata.read(text, 5, 8) == CommitMetadata(5, 0, [], {})


def test_empty_metadata_is_empty_string():
    assert commit_metadata.write(CommitMetadata(5, 0, [], {})) == ""


def test_metadata_without_retry_times_stays_readable():
    assert commit_metadata.read("kiel1:eNpjZWRiYmJkYAIAAFoAEA==", 5, 9) == CommitMetadata(5, 1, [(7, 9)], {5: 2})


def test_retry_times_are_appended_after_the_fields_older_members_read():
    text = commit_metadata.write(CommitMetadata(5, 1, [(7, 9)], {5: 2}, {5: 1.8e9}))
    old, new = [zlib.decompress(base64.b64decode(each[6:])) for each in ("kiel1:eNpjZWRiYmJkYAIAAFoAEA==", text)]
    assert text.startswith("kiel1:") and new.startswith(old) and new != old
