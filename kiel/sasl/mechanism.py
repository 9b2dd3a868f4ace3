"""What every SASL mechanism is to the connection that uses it."""
from typing import TYPE_CHECKING

from tornado.concurrent import Future

if TYPE_CHECKING:
    from typing import Awaitable, Generator, Optional, Union  # noqa: F401

    Exchange = Generator[Union[bytes, Awaitable[bytes]], bytes, None]


class LastToken(bytes):
    """What a client ends an exchange with if the broker has nothing to say to that.

    Before Kafka 1.0 there is no answer then. (Later there is one to each token.)
    """


class LeasedToken(Future):
    """A Future of a client token. The connection discards its ``lease`` on a rejection, and releases it on closing."""

    #: A kiel.sasl.token_provider.TokenLease, or None
    lease = None

    def __repr__(self):
        return "<LeasedToken>"


class Mechanism(object):
    """Base class of the SASL mechanisms (RFC 4422) that clients accept as ``sasl``. Subclass it to add one.

    All connections of a client share one instance, so keep the state of an exchange in its generator.
    """

    #: The mechanism's name as brokers list it, like "PLAIN".
    name = None  # type: Optional[str]

    #: A fallback Mechanism that encodes the same credentials differently, tried if the broker rejects this one.
    otherwise = None  # type: Optional[Mechanism]

    def exchange(self, host):
        # type: (str) -> Exchange
        """Return a generator that authenticates once with the broker at `host` (as advertised or configured).

        It yields each client token (bytes, or an awaitable of bytes), receives the broker's reply (bytes), and returns
        when the exchange is complete. It raises ``AuthenticationError(host, reason)`` if a reply is invalid.
        """
        raise NotImplementedError("%s has no exchange()" % type(self).__name__)

    def may_pass(self, reason):
        # type: (str) -> bool
        """Return whether a retry may succeed after the broker rejected an exchange with `reason`."""
        return False

    def __repr__(self):
        return "<%s>" % type(self).__name__
