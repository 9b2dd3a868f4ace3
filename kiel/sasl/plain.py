"""PLAIN (RFC 4616): name and password as they are, so only TLS keeps them from others on the way."""
from typing import TYPE_CHECKING

from kiel import settings
from kiel.sasl.mechanism import Mechanism

if TYPE_CHECKING:
    from kiel.sasl.mechanism import Exchange  # noqa: F401


class Plain(Mechanism):
    """SASL/PLAIN authentication with `username` and `password`.

    They are sent unencrypted, so use TLS. Raises ConfigurationError unless both are non-empty strings without NUL
    characters.
    """

    name = "PLAIN"

    def __init__(self, username, password):
        # type: (str, str) -> None
        self.username = settings.secret("username", username)
        self._password = settings.secret("password", password)

    def exchange(self, host):
        # type: (str) -> Exchange
        yield b"\0".join([b"", self.username.encode(), self._password.encode()])
