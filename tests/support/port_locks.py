"""Reserves ports across test processes: a process locks byte N of a shared file for port N.

Every process also holds a shared lock on byte 0, so the last one to exit can tell that it may remove the file.
"""

import atexit
import fcntl
import os
import tempfile


def _open():
    while True:
        descriptor = os.open(_PATH, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.lockf(descriptor, fcntl.LOCK_SH, 1, 0)
        if not _is_removed(descriptor):
            return descriptor
        # An exiting process removed the file just after this one opened it.
        os.close(descriptor)


def _is_removed(descriptor):
    return os.fstat(descriptor).st_nlink == 0


def _remove_if_unused():
    # Unlock first. Otherwise two processes that exit together would each leave the file to the other.
    fcntl.lockf(_file, fcntl.LOCK_UN)
    if _try_lock(0, 0) and not _is_removed(_file):
        os.unlink(_PATH)
    os.close(_file)


def _try_lock(start, length):
    """A `length` of 0 means all bytes from `start` on."""
    try:
        fcntl.lockf(_file, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)
    except OSError:
        return False
    return True


def reserve(port):
    """Reserve `port` until this process exits. Return False if another process has reserved it."""
    return _try_lock(port, 1)


_PATH = os.path.join(tempfile.gettempdir(), "kiel-test-ports-%d" % os.getuid())
_file = _open()
atexit.register(_remove_if_unused)
