"""A pytest plugin (``-p tests.support.macos``) that imitates some of macOS's behaviour on Linux.

Child processes inherit only the limit on open files. It does not imitate kqueue, TCP timing or the TLS library.
"""

import builtins
import errno
import os
import resource
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest

MAX_OPEN_FILES = 256
MISSING_NAMES = (time, "CLOCK_BOOTTIME"), (os, "memfd_create"), (socket, "TCP_KEEPIDLE")
MISSING_PATHS = "/proc/", "/dev/full/"

# Linux drops a TCP packet whose TTL is below the socket's minimum. Unlike a socket filter, this needs no privilege.
IP_MINTTL = 21
IPV6_MINHOPCOUNT = 73
MAX_TTL = 255


def set_minimum_ttl(sock: socket.socket, ttl: int) -> None:
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MINHOPCOUNT, ttl)
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_IP, IP_MINTTL, ttl)


def imitate_sockets(patch: pytest.MonkeyPatch) -> None:
    """Allow only 127.0.0.1 of the IPv4 loopback addresses, and ignore connection attempts until listen()."""
    real_bind = socket.socket.bind
    real_listen = socket.socket.listen

    def bind(sock: socket.socket, address: Any) -> None:
        if sock.family == socket.AF_INET and address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        real_bind(sock, address)
        if sock.family != socket.AF_UNIX and sock.type == socket.SOCK_STREAM:
            # Linux applies the minimum only if the socket listens.
            real_listen(sock)
            set_minimum_ttl(sock, MAX_TTL)

    def listen(sock: socket.socket, *backlog: int) -> None:
        set_minimum_ttl(sock, 0)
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
