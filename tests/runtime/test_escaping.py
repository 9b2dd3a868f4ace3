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


@pytest.mark.parametrize("wrap", [lambda error: error, lambda error: ExceptionGroup("calls", [error])])
def test_error_in_a_traceback_cannot_start_a_line(caplog, wrap):
    try:
        raise wrap(ValueError("a\nforged" + chr(27)))
    except Exception as error:
        with caplog.at_level("INFO", "kiel.example"):
            escaping.logger("kiel.example").info("failed", exc_info=error)
    assert "Traceback (most recent call last):\n" in caplog.text
    assert "forged\\x1b" in caplog.text and "\nforged" not in caplog.text
