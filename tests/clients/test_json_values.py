import json
import subprocess
import sys

import pytest
import six
from hypothesis import assume, given
from hypothesis import strategies as st

from kiel.clients.record_serialization import read_with_json, read_with_orjson, to_json

try:
    import orjson
except ImportError:  # It has no wheel for Python 2.7, and few for 3.15.
    orjson = None

HAS_ORJSON = orjson is not None
both = pytest.mark.parametrize(
    "read",
    [
        read_with_json,
        pytest.param(read_with_orjson, marks=pytest.mark.skipif(not HAS_ORJSON, reason="needs orjson")),
    ],
)


def outcome(function, value):
    """What comes of it, as text: that tells 1 from 1.0 and True, and 0.0 from -0.0, and NaN equals NaN."""
    try:
        return repr(function(value))
    except (TypeError, ValueError) as error:
        return "%s: %s" % (type(error).__name__, error)
    except RuntimeError as error:
        # Too many levels: on Python 2.7 the text tells a "unicode string" from a "byte string".
        return type(error).__name__


def nested(levels, opening=b"[", closing=b"]"):
    return opening * levels + b"1" + closing * levels


@both
@pytest.mark.parametrize(
    "value",
    [
        # Whole numbers at the limits of 64 bits, and past what a float holds.
        b"18446744073709551615",
        b"18446744073709551616",
        b"[-9223372036854775808]",
        b"[-9223372036854775809]",
        b'{"a": -9223372036854775809, "b": 1}',
        b"1" * 400,
        b"1" * 5000,
        # Other numbers.
        b"-0",
        b"-0.0",
        b"1e999",
        b"-1e999",
        b"9" * 400 + b"e-300",
        b"NaN",
        b"[Infinity, -Infinity]",
        b"01",
        b"1.",
        b"-",
        # Strings.
        b'"\\ud800"',
        b'"\\udc00\\ud800"',
        b'"\\ud83d\\ude00"',
        b'"\xed\xa0\x80"',
        b'"\xff"',
        b'"\xc0\x80"',
        b'"\n"',
        b'"\x00"',
        b'"\x7f"',
        b'"\\u0000"',
        b'"\\x41"',
        b'"',
        # What is around a value, or in its place.
        b"",
        b" ",
        b" 1\r\n",
        b"1 2",
        b"1\x00",
        b"\x0c1",
        b"[1,]",
        b'{"a": 1, "b": 2, "a": 3}',
        b"{1: 2}",
        u'{"\xe4": 1}'.encode("utf-16-be"),
        # More levels than json follows up to Python 3.11, than orjson does, and than either does.
        nested(1010),
        nested(1010, b'{"a":', b"}"),
        nested(1100),
        nested(200000),
    ],
    ids=lambda value: repr(value[:20]),
)
def test_a_value_gives_what_the_standard_library_gives(read, value):
    assert outcome(read, value) == outcome(json.loads, value)


numbers = st.from_regex(r"\A-?(0|[1-9][0-9]{0,24})(\.[0-9]{1,25})?([eE][-+]?[0-9]{1,3})?\Z")
pieces = st.one_of(
    numbers.map(lambda text: text.encode("ascii")),
    st.text(max_size=5).map(lambda text: json.dumps(text).encode("ascii")),
    st.sampled_from(b'[ ] { } , : " \\ - 0 1 . e \\u \\ud800 \\udc00 null true NaN Infinity'.split(b" ")),
    st.binary(max_size=3),
)
structures = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.integers(-2 ** 70, 2 ** 70), st.floats(), st.text()),
    lambda inner: st.one_of(st.lists(inner), st.dictionaries(st.text(), inner)),
    max_leaves=10,
)


@st.composite
def texts(draw):
    """JSON as others may write it, whole or damaged in a place or two."""
    if draw(st.booleans()):
        text = b"".join(draw(st.lists(pieces, max_size=8)))
    else:
        separators = draw(st.sampled_from([(",", ":"), (", ", ": "), (" ,\n", "\t:")]))
        escaped = draw(st.booleans())
        text = json.dumps(draw(structures), ensure_ascii=escaped, separators=separators)
        text = text if isinstance(text, bytes) else text.encode("utf-8", "replace")
    for _ in range(draw(st.integers(0, 2))):
        begin = draw(st.integers(0, len(text)))
        text = text[:begin] + draw(pieces) + text[begin + draw(st.integers(0, 2)) :]
    # Python 2.7's json rejects a byte order mark.
    assume(six.PY3 or not text.startswith((b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff", b"\0\0\xfe\xff")))
    return text


@pytest.mark.parametrize(
    "before, chosen",
    [
        ("", "read_with_orjson" if HAS_ORJSON else "read_with_json"),
        ("import sys; sys.modules['orjson'] = None; ", "read_with_json"),
        ("import sys; sys.modules['orjson'] = sys; sys.__version__ = '3.9.14'; ", "read_with_json"),
    ],
    ids=["as installed", "without orjson", "an orjson that can crash"],
)
@pytest.mark.real_time
def test_consumers_read_with_what_is_installed(before, chosen):
    code = before + "import kiel; print(kiel.SingleConsumer('localhost').deserializer.__name__)"
    assert subprocess.check_output([sys.executable, "-c", code]).decode().strip() == chosen


class Unknown(object):
    def __repr__(self):
        return "Unknown()"


def around_itself():
    ring = {"a": []}
    ring["a"].append(ring)
    return ring


@pytest.mark.parametrize(
    "message",
    [
        {"b": 1, "a": [None, True, 1.5, -0.0, 2 ** 70, u"\xe4\u2028\U0001f600\ud800"], "c": {}},
        float("nan"),
        {1: "a", 2.5: "b"},
        {None: 1},
        (1, 2),
        b"a",
        {"a": Unknown()},
        around_itself(),
    ],
    ids=repr,
)
def test_a_message_is_written_as_the_standard_library_does(message):
    assert outcome(to_json, message) == outcome(dumped, message)


def test_keys_that_are_numbers_and_texts():
    message = {"b": [{"1": 0, 3: (1, None)}], 10: 1, 9.5: 2, None: 3}
    written = to_json(message)
    assert json.loads(written) == json.loads(json.dumps(message))
    assert written == to_json(dict(reversed(list(message.items()))))
    with pytest.raises(TypeError, match="keys must be"):
        to_json({"a": 1, (1, 2): 2})


def test_message_can_be_serialized_after_a_failed_attempt():
    message = {"a": [Unknown()]}
    with pytest.raises(TypeError):
        to_json(message)
    message["a"][0] = 1
    assert to_json(message) == b'{"a": [1]}'


@pytest.mark.parametrize("key, name", [(1, "1"), (2.5, "2.5"), (True, "true"), (None, "null")])
def test_keys_that_become_the_same_name_are_refused(key, name):
    with pytest.raises(ValueError, match="same name"):
        to_json([{"nested": {key: "one", name: "other"}}])


def dumped(message):
    return json.dumps(message, sort_keys=True, allow_nan=False).encode("ascii")


@pytest.mark.slow
@given(message=structures)
def test_any_message_is_written_as_the_standard_library_does(message):
    """Invariant: the bytes are those of json.dumps with sorted keys; so equal messages have equal bytes, everywhere."""
    assert outcome(to_json, message) == outcome(dumped, message)


@both
@given(value=texts())
def test_any_text_gives_what_the_standard_library_gives(read, value):
    """Invariant: for all bytes, the value or the error is that of json.loads, whatever reads them."""
    assert outcome(read, value) == outcome(json.loads, value)


@both
def test_byte_order_mark_is_ignored(read):
    assert read(u'\ufeff{"\xe4": 1}'.encode("utf-8")) == {u"\xe4": 1}


@pytest.mark.skipif(not six.PY2, reason="Python 3 requires bytes")
def test_non_ascii_unicode_is_read_on_python_2():
    assert read_with_json(u'{"a":"\xe9"}') == {"a": u"\xe9"}
