"""From a broker's name to a connected stream, in two steps that can fail each for itself."""
import socket
import sys

from tornado import gen, tcpclient

from kiel.connection.stream import BrokerStream
from kiel.runtime import clock, escaping, futures

log = escaping.logger(__name__)

# An address that hasn't answered after so many seconds gets company from the next one (RFC 8305).
STAGGER = 0.3

# Probes begin after so many seconds without traffic, sooner than firewalls forget a connection. One that is dead is
# found after so many more that weren't answered.
PROBES = (("TCP_KEEPIDLE", 120), ("TCP_KEEPALIVE", 120), ("TCP_KEEPINTVL", 30), ("TCP_KEEPCNT", 4))


class Addresses(object):
    """The order in which a name's addresses are tried: the one that failed last is the last.

    ``tell_versions`` says that a broker there has answered the ApiVersions request.
    """

    def __init__(self):
        self.tell_versions = False
        self._failures, self._count = {}, 0

    def failed(self, address):
        self._count += 1
        self._failures[address] = self._count

    def in_order(self, found):
        return sorted(found, key=lambda address: self._failures.get(address, 0))


def resolve(host, port):
    """A Future of [(family, address)]; an IP address needs no resolver, and no thread."""
    known = _as_it_is(host, port)
    if known is not None:
        return futures.resolved([known])
    return gen.convert_yielded(tcpclient.Resolver().resolve(host, port, socket.AF_UNSPEC))


@gen.coroutine
def connect(addresses, seconds, abandoned):
    """(a connected stream, its (family, address)) of the first of the addresses that answers.

    Attempts that are still in progress end when the Future `abandoned` resolves.
    """
    until = clock.now() + seconds
    found, failures = yield futures.first_answer(
        addresses,
        lambda address: _connect(address, max(0.001, until - clock.now()), abandoned),
        lambda address: STAGGER,
        lambda late: late[0].close(),
    )
    if found is not None:
        return found
    errors = [error for _, error in failures] or [IOError("the hostname has no address")]
    raise ([error for error in errors if not isinstance(error, gen.TimeoutError)] or errors)[-1]


@gen.coroutine
def _connect(address, seconds, abandoned):
    """Return ((a connected BrokerStream, address), None), or (address, the error)."""
    family, where = address
    stream = None
    if abandoned.done():
        return (address, IOError("the connection was closed"))
    try:
        stream = BrokerStream(socket.socket(family))
        set_options(stream.socket)
        connecting = stream.connect(where)
        abandoned.add_done_callback(lambda _: connecting.done() or stream.close())
        yield futures.within(seconds, connecting)
    except Exception as error:
        if stream is not None:
            stream.close()
        return (address, error)
    return ((stream, address), None)


def describe_failure(error):
    # type: (Exception) -> str
    """Tornado takes the text of a failed connect from ``os.strerror``, which knows none of Windows' socket errors."""
    if sys.platform == "win32" and getattr(error, "strerror", None) == "Unknown error":
        import ctypes

        return "[WinError %d] %s" % (error.errno, ctypes.FormatError(error.errno))
    return "%s" % error


def set_options(sock):
    """Have nothing wait before it is sent, and the system probe a connection that is idle, as far as it can."""
    options = [(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1), (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)]
    options += [(socket.IPPROTO_TCP, getattr(socket, name), value) for name, value in PROBES if hasattr(socket, name)]
    try:
        for option in options:
            sock.setsockopt(*option)
    except socket.error as error:
        # Some systems have no such option. The rest works without.
        log.debug("cannot enable TCP keepalive: %s", error)


def _as_it_is(host, port):
    """(family, address) of a host that is an IP address already, or None."""
    for family, rest in ((socket.AF_INET, ()), (socket.AF_INET6, (0, 0))):
        try:
            socket.inet_pton(family, host)
        except (socket.error, ValueError, TypeError):
            continue
        return family, (host, port) + rest
    return None
