"""The text beside a committed offset: what is written is read, and what isn't right says nothing."""

import base64
import random
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel.processing import commit_metadata
from kiel.processing.commit_metadata import CommitMetadata


@st.composite
def progresses(draw):
    offset = draw(st.integers(0, 2**62))
    at = offset
    done = []
    attempts = {}
    for undone, length in draw(st.lists(st.tuples(st.integers(1, 300), st.integers(1, 300)), max_size=200)):
        if draw(st.booleans()):
            attempts[at] = draw(st.integers(1, 50))
        done.append((at + undone, at + undone + length))
        at += undone + length
    not_before = {each: 1.8e9 + times / 2 for each, times in attempts.items() if times % 3}
    backoffs = {each: draw(st.integers(1, 10**5)) / 10 for each in not_before if draw(st.booleans())}
    return CommitMetadata(offset, draw(st.integers(0, 9)), done, attempts, not_before, backoffs)


@given(progresses())
def test_round_trip(original):
    text = commit_metadata.write(original, 10**9)
    assert text.isascii()
    end = max([behind for _, behind in original.done] + [original.offset + 1])
    assert commit_metadata.read(text, original.offset, end) == original


@given(progresses(), st.integers(0, 300))
def test_truncation_drops_highest_offsets(original, most):
    """Invariant: never longer than allowed, and nothing said that isn't so."""
    text = commit_metadata.write(original, most)
    assert len(text) <= most or not text
    found = commit_metadata.read(text, original.offset, 2**63)
    assert found.done == original.done[: len(found.done)]
    assert found.attempts.items() <= original.attempts.items()
    assert set(found.not_before) == set(original.not_before).intersection(found.attempts)


@given(progresses(), st.integers(0, 5000))
def test_padding_keeps_contents(original, most):
    text = commit_metadata.write(original, 10**9)
    longer = commit_metadata.padded(original.offset, text, most)
    assert commit_metadata.read(longer, original.offset, 2**63) == original
    assert most - 16 < len(longer) <= most or (longer == text and most < len(text) + 50)


@given(progresses())
def test_runs_within_budget_always_fit(original):
    """However long the text may be, and whatever else is in it."""
    lengths = []
    at = original.offset
    for first, behind in original.done:
        lengths += [first - at, behind - first]
        at = behind
    needed = commit_metadata.max_varint_bytes(len(lengths), sum(lengths))
    most = next(most for most in range(0, 10**5, 4) if commit_metadata.room(most) >= needed)
    assert len(commit_metadata.write(original, most, is_exact=True)) <= most


def test_truncation_nearly_fills_the_limit():
    chance = random.Random(1)
    at = 0
    ranges = []
    for _ in range(10000):
        first = at + chance.randint(1, 99)
        at = first + chance.randint(1, 99)
        ranges.append((first, at))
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
def test_foreign_metadata_is_ignored(text):
    assert commit_metadata.read(text, 5, 100) == CommitMetadata(5, 0, [], {})


def test_metadata_for_other_offsets_is_ignored():
    text = commit_metadata.write(CommitMetadata(5, 1, [(7, 9)], {5: 2}))
    assert commit_metadata.read(text, 5, 9).done == [(7, 9)]
    assert commit_metadata.read(text, 6, 9) == CommitMetadata(6, 0, [], {})
    assert commit_metadata.read(text, 5, 8) == CommitMetadata(5, 0, [], {})


def test_empty_metadata_is_empty_string():
    assert commit_metadata.write(CommitMetadata(5, 0, [], {})) == ""


def test_first_format_stays_readable():
    assert commit_metadata.read("kiel1:eNpjZWRiYmJkYAIAAFoAEA==", 5, 9) == CommitMetadata(5, 1, [(7, 9)], {5: 2})


def test_retry_times_follow_everything_that_older_members_read():
    text = commit_metadata.write(CommitMetadata(5, 1, [(7, 9)], {5: 2}, {5: 1.8e9}))
    old, new = [zlib.decompress(base64.b64decode(each[6:])) for each in ("kiel1:eNpjZWRiYmJkYAIAAFoAEA==", text)]
    assert text.startswith("kiel1:") and new.startswith(old) and new != old
