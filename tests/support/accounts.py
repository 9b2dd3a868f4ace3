"""What a scripted broker knows of its users, and holds clients to, as Kafka does where a listener has SASL (PLAIN)."""
import struct

from kiel.protocol import errors
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.runtime import clock

REFUSED = errors.named("SASL_AUTHENTICATION_FAILED").code
UNSUPPORTED = errors.named("UNSUPPORTED_SASL_MECHANISM").code
NOT_NOW = errors.named("ILLEGAL_SASL_STATE").code

# A client that authenticates again sooner than this is refused.
LEAST_SECONDS = 1.0


class Accounts(object):
    """``passwords`` is {username: password}; an authentication holds for `session` seconds (None: for good).

    With `tokens_first` a connection has to begin with a token, as on Kafka 0.9. ``logins`` has (time, connection,
    whether it was accepted) of each that was tried; ``expired`` counts the connections that were closed since they
    went on after the end of their session.
    """

    def __init__(self, passwords, session=None, tokens_first=False):
        self.passwords, self.session, self._tokens_first = passwords, session, tokens_first
        self.logins, self.expired = [], 0
        self._told = {}  # {connection: the version of its SaslHandshake}
        self._since = {}  # {connection: when it was let in}

    def wants_token(self, connection):
        """Whether that connection's next frame is a token and no request."""
        return self._told.get(connection) == 0 or (self._tokens_first and connection not in self._since)

    def answer(self, call):
        """(response, or bytes without a header, whether to hang up); None for a request of somebody who was let in."""
        if call.api == "sasl_handshake":
            return self._handshake(call)
        if call.api in ("sasl_authenticate", "token"):
            return self._authenticate(call)
        if call.api == "api_versions" and call.connection not in self._since:
            return None
        since = self._since.get(call.connection)
        if since is not None and (self.session is None or clock.now() < since + self.session):
            return None
        self.expired += since is not None
        return b"", True

    def _handshake(self, call):
        if clock.now() < self._since.get(call.connection, 0) + LEAST_SECONDS:
            return SaslHandshakeResponse(error_code=NOT_NOW), False
        if call.body.mechanism != "PLAIN":
            return SaslHandshakeResponse(error_code=UNSUPPORTED, mechanisms=[u"PLAIN"]), True
        self._told[call.connection] = call.version
        return SaslHandshakeResponse(mechanisms=[u"PLAIN"]), False

    def _authenticate(self, call):
        version = self._told.pop(call.connection, 0)
        token = call.body if version == 0 else call.body.auth_bytes
        is_known = token in [("\0%s\0%s" % each).encode("utf-8") for each in self.passwords.items()]
        self.logins.append((clock.now(), call.connection, is_known))
        if is_known:
            self._since[call.connection] = clock.now()
        if version == 0:
            return struct.pack(">i", 0) if is_known else b"", not is_known
        if not is_known:
            text = u"Authentication failed: Invalid username or password"
            return SaslAuthenticateResponse(error_code=REFUSED, error_message=text), True
        return SaslAuthenticateResponse(session_lifetime_ms=int(1000 * (self.session or 0))), False


def answer_unasked(broker, call, error):
    """What a broker without SASL answers to a SaslHandshake."""
    return SaslHandshakeResponse(error_code=NOT_NOW)


USUAL = {"sasl_handshake": answer_unasked}
