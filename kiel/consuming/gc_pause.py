"""Postpones garbage collection until the end of a deserializer's time slice.

A batch of JSON records is thousands of live containers. Python collects after every 700, and each tenth time promotes
the survivors, so a batch would be scanned several times and soon cause a full collection. That took a third of the CPU
time of ``consume_records()``. One collection per slice lets most records die young.
"""

import gc
import os

if False:  # Python 2.7 has no typing module.
    from typing import List  # noqa: F401

# Fewer records rarely reach a collection.
MIN_RECORDS = 100

_pauses = []  # type: List[None]


def begin():
    # type: () -> bool
    """Disable the collector. Returns whether it was enabled, in which case the caller must call ``end``."""
    if not gc.isenabled():
        return False
    _pauses.append(None)
    gc.disable()
    return True


def end():
    # type: () -> None
    gc.enable()
    del _pauses[:]


def _after_fork():
    # type: () -> None
    """The thread that would end the pause may not exist in the child."""
    if _pauses:
        end()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
