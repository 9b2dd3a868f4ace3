"""The id of this process, without asking the system each time where Python tells of forks."""
import os

_known = [os.getpid(), os.getppid()]


def _note():
    _known[:] = os.getpid(), _known[0]


def original_parent_id():
    """The id of the process that forked this one, even if it has exited since (Python 3.7 and later)."""
    return _known[1]


def _known_id():
    return _known[0]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_note)
    current_id = _known_id
else:
    current_id = os.getpid
