"""Ctrl-C ends a command as soon as its prompt is visible."""

import signal
import sys
from types import SimpleNamespace

import pytest

from kiel.cli.commands import command_runner


def test_interrupt_right_after_the_prompt_is_not_deferred(monkeypatch):
    stderr = SimpleNamespace(write=len, flush=lambda: signal.raise_signal(signal.SIGINT))
    # Like asyncio's handler, this one leaves the signal to the event loop.
    before = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        with monkeypatch.context() as patches, pytest.raises(KeyboardInterrupt):
            patches.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: "y\n"))
            patches.setattr(sys, "stderr", stderr)
            command_runner.confirm(SimpleNamespace(yes=False), "Delete it?")
    finally:
        signal.signal(signal.SIGINT, before)
