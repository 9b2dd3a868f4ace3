"""OAUTHBEARER (RFC 7628, KIP-255): a token of an identity provider stands in for name and password."""
import asyncio
import json
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING

from tornado import gen

from kiel import settings
from kiel.exc import AuthenticationError, ConfigurationError
from kiel.runtime import callback_errors, futures
from kiel.sasl.mechanism import LeasedToken, Mechanism
from kiel.sasl.token_provider import TokenLease, describe_proxy
from kiel.sasl.token_sources import TOKEN_SYNTAX, TokenError

if TYPE_CHECKING:
    from typing import Awaitable, Callable, Dict, List, Optional, Union  # noqa: F401

    from kiel.sasl.mechanism import Exchange  # noqa: F401

# What Kafka reads, of which some is stricter than RFC 7628.
_EXTENSION_NAME = re.compile(r"[A-Za-z]+\Z")
_EXTENSION_VALUE = re.compile(r"[\x21-\x7e \t\r\n]+\Z")

# The status of a refusal that no token of the same provider mends
NO_SCOPE = "insufficient_scope"

# What an error shows of a broker's text.
LONGEST_REASON = 300


class OAuthBearer(Mechanism):
    """SASL/OAUTHBEARER authentication. `token_provider` is a :class:`TokenProvider`, or a callback.

    A callback returns the token as a string, or an awaitable of one. It is called on the event loop for every
    authentication, so it must be a coroutine if it uses the network. An exception from it becomes a retriable
    AuthenticationError.

    :param extensions: {name: value} of strings that are sent with the token (KIP-342)
    """

    name = "OAUTHBEARER"

    def __init__(self, token_provider, extensions=None):
        # type: (Callable[[], Union[str, Awaitable[str]]], Optional[Dict[str, str]]) -> None
        if not callable(token_provider):
            raise ConfigurationError("token_provider must be callable, not a %s" % type(token_provider).__name__)
        self._token_provider = token_provider
        self._extensions = _check_extensions(settings.instance("extensions", extensions, Mapping) or {})
        self._was_accepted = False

    def exchange(self, host):
        # type: (str) -> Exchange
        message = LeasedToken()
        self._credentials(host, message).add_done_callback(lambda ended: futures.pass_on(ended, message))
        refusal = yield message
        if refusal:
            if message.lease is not None:
                message.lease.discard()
            # A broker waits for this before it refuses by Kafka's means too, and logs it.
            yield b"\x01"
            reason = "the broker rejected the token: %s" % _reason(refusal)
            raise AuthenticationError(host, reason, permanent=not self.may_pass(reason))
        self._was_accepted = True

    def may_pass(self, reason):
        # type: (str) -> bool
        """Each exchange has a new token, which helps unless none was ever taken, or the provider's lack a scope."""
        return self._was_accepted and NO_SCOPE not in reason

    @gen.coroutine
    def _credentials(self, host, message):
        token = yield self._token(host, message)
        pairs = ["auth=Bearer %s" % token] + ["%s=%s" % pair for pair in sorted(self._extensions.items())]
        return ("n,,\x01%s\x01\x01" % "\x01".join(pairs)).encode("ascii")

    def _request_token(self, host):
        return self._token_provider()

    @gen.coroutine
    def _token(self, host, message):
        try:
            token = callback_errors.call("token_provider", self._request_token, host)
            if isinstance(token, TokenLease):
                message.lease = token
            if not isinstance(token, str):
                token = yield token
        except TokenError as error:
            raise AuthenticationError(host, str(error), error.permanent) from error
        except gen.BadYieldError:
            # Its message would show what may be a token. It is none that can be used.
            pass
        except asyncio.CancelledError as error:
            reason = "the connection attempt was cancelled, because the token provider raised CancelledError"
            raise AuthenticationError(host, reason, permanent=False) from error
        except Exception as error:
            reason = "the token provider failed: %s: %s" % (type(error).__name__, error)
            raise AuthenticationError(host, reason, permanent=False) from error
        if not isinstance(token, str):
            raise AuthenticationError(host, "the token provider returned %s, not a string" % type(token).__name__)
        if not TOKEN_SYNTAX.match(token):
            raise AuthenticationError(
                host, "the token provider returned an invalid token: it is empty or has characters such as whitespace"
            )
        return token


def extension_names(mechanism):
    # type: (object) -> List[str]
    """Return the names of the SASL extensions that `mechanism` sends."""
    return list(mechanism._extensions) if isinstance(mechanism, OAuthBearer) else []  # noqa: SLF001


def proxy_use(mechanism):
    # type: (object) -> Optional[str]
    """Return which proxy the token requests of `mechanism` use, or None."""
    return describe_proxy(mechanism._token_provider) if isinstance(mechanism, OAuthBearer) else None  # noqa: SLF001


def _check_extensions(extensions):
    for name, value in extensions.items():
        if not isinstance(name, str) or not _EXTENSION_NAME.match(name) or name == "auth":
            raise ConfigurationError('an extension name must contain only letters and cannot be "auth"')
        if not isinstance(value, str) or not _EXTENSION_VALUE.match(value):
            raise ConfigurationError("extension %s must be a string of printable ASCII characters" % name)
    return dict(extensions)


def _reason(refusal):
    """What a broker's refusal says, which is a JSON object with a status (RFC 7628, section 3.2.2)."""
    text = refusal.decode("utf-8", "replace")
    try:
        told = json.loads(text)
    except (ValueError, RecursionError):  # no JSON, or nested too deep
        told = None
    if isinstance(told, dict) and told.get("status"):
        parts = ["%s: %s" % (name, told[name]) for name in ("scope", "openid-configuration") if told.get(name)]
        text = "%s%s" % (told["status"], " (%s)" % ", ".join(parts) if parts else "")
    return text[:LONGEST_REASON]
