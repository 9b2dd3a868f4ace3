"""A pytest plugin (``-p tests.support.macos``) that imitates some of macOS's behaviour on Linux.

Child processes inherit only the limit on open files. It does not imitate kqueue, TCP timing or the TLS library.
"""

import builtins
import contextlib
import ctypes
import errno
import os
import resource
import socket
import struct
import time
from typing import Any, Callable

import pytest

MAX_OPEN_FILES = 256
MISSING_NAMES = (time, "CLOCK_BOOTTIME"), (os, "memfd_create"), (socket, "TCP_KEEPIDLE")
MISSING_PATHS = "/proc/", "/dev/full/"

SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
BPF_RET = 6
# A socket filter whose only instruction is "return 0" drops every packet.
_RETURN_ZERO = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RET, 0, 0, 0))
DROP_PACKETS = struct.pack("HP", 1, ctypes.addressof(_RETURN_ZERO))


def imitate_sockets(patch: pytest.MonkeyPatch) -> None:
    """Allow only 127.0.0.1 of the IPv4 loopback addresses, and ignore connection attempts until listen()."""
    real_bind = socket.socket.bind
    real_listen = socket.socket.listen

    def bind(sock: socket.socket, address: Any) -> None:
        if sock.family == socket.AF_INET and address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        real_bind(sock, address)
        if sock.family != socket.AF_UNIX and sock.type == socket.SOCK_STREAM:
            # Linux applies the filter only if the socket listens.
            real_listen(sock)
            sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, DROP_PACKETS)

    def listen(sock: socket.socket, *backlog: int) -> None:
        with contextlib.suppress(FileNotFoundError):  # The socket has no filter.
            sock.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
        real_listen(sock, *backlog)

    patch.setattr(socket.socket, "bind", bind)
    patch.setattr(socket.socket, "listen", listen)


class WithoutMissingPaths:
    """Wraps a file function. Like a built-in function, it does not become a method when a class stores it."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if args and f"{args[0]}/".startswith(MISSING_PATHS):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), args[0])
        return self._function(*args, **kwargs)


def pytest_addoption() -> None:
    """This hook runs before other plugins and conftest.py import kiel."""
    patch = pytest.MonkeyPatch()
    imitate_sockets(patch)
    for module, name in (builtins, "open"), (os, "stat"), (os, "listdir"):
        patch.setattr(module, name, WithoutMissingPaths(getattr(module, name)))
    # shutil looks the function up in this set.
    os.supports_follow_symlinks.add(os.stat)
    for module, name in MISSING_NAMES:
        patch.delattr(module, name, raising=False)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (MAX_OPEN_FILES, hard_limit))
