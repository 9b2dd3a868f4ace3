"""Control characters never reach a log line."""

import pytest

from kiel.runtime import escaping


@pytest.mark.parametrize(
    "text, escaped",
    [
        ("a\nERROR\x1b[31m", "a\\nERROR\\x1b[31m"),
        ("\x9b\u202e\u2028", "\\x9b\\u202e\\u2028"),
        ("caf\xe9 100% \U0001f600", "caf\xe9 100% \U0001f600"),
    ],
)
def test_log_arguments_are_escaped(caplog, text, escaped):
    with caplog.at_level("INFO", "kiel.example"):
        escaping.logger("kiel.example").info("group %s", text)
    assert [record.getMessage() for record in caplog.records] == ["group " + escaped]
