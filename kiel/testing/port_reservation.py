"""Keeps other sockets off the port of a stopped server."""

import contextlib
import errno
import socket

# A refusal on loopback is immediate, so only a system that ignores the attempt waits this long.
PROBE_SECONDS = 0.02


def reserve_port(host: str, port: int) -> socket.socket | None:
    """Return a socket that holds the port and refuses connections, or None if the system cannot do both.

    macOS ignores connection attempts to a bound port that is not listening, so there the port stays free.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    reservation = socket.socket(family)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        reservation.bind((host, port))
    except OSError:  # A forked child still has the listening socket, which holds the port just as well.
        reservation.close()
        return None
    with contextlib.closing(socket.socket(family)) as probe:
        probe.settimeout(PROBE_SECONDS)
        if probe.connect_ex((host, port)) == errno.ECONNREFUSED:
            return reservation
    reservation.close()
    return None
