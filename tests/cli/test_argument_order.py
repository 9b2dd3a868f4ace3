"""An option may precede a command's last argument, even if that is optional."""

import pytest


@pytest.mark.parametrize(
    "line, name, expected",
    [
        ("produce orders --key id a.jsonl", "file", "a.jsonl"),
        ("-b localhost produce orders --key=id --tls a.jsonl --partition 1", "file", "a.jsonl"),
        ("produce orders a.jsonl --key id", "file", "a.jsonl"),
        ("produce orders --key id -- -a.jsonl", "file", "-a.jsonl"),
        ("produce orders --key id -", "file", "-"),
        ("produce orders --key id", "file", None),
        ("groups remove-members billing --yes a b", "members", ["a", "b"]),
        ("groups remove-members billing --yes", "members", []),
        ("groups delete-offsets billing --yes a", "topics", ["a"]),
        ("groups lag --json a b", "groups", ["a", "b"]),
        ("topics describe --json a", "topics", ["a"]),
        ("topics describe --json", "topics", []),
        ("cluster elect --json a:0", "partitions", ["a:0"]),
    ],
)
def test_last_argument_may_follow_options(parser, line, name, expected):
    assert getattr(parser.parse_args(line.split()), name) == expected


def test_second_file_is_refused(kiel_cli):
    status, _, err = kiel_cli(None, "produce", "orders", "a.jsonl", "--key", "id", "b.jsonl")
    assert status == 2 and "unrecognized arguments" in err
