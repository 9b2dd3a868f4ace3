"""Creates sockets that other programs do not inherit."""

import socket


def tcp_socket(family: int) -> socket.socket:
    """Return a socket that ``exec`` closes, as in Tornado's autoreload. That is the default only on Python 3."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    return sock
