"""SCRAM (RFC 5802, RFC 7677): the password itself is never sent, and the broker has to prove that it knows it too."""
import base64
import binascii
import collections
import hashlib
import hmac
import os
import re
from typing import TYPE_CHECKING

from tornado import gen, ioloop

from kiel import settings
from kiel.exc import AuthenticationError
from kiel.sasl.mechanism import Mechanism
from kiel.sasl.saslprep import prepare

if TYPE_CHECKING:
    from typing import Literal  # noqa: F401

    from kiel.sasl.mechanism import Exchange  # noqa: F401

HASHES = {"SCRAM-SHA-256": hashlib.sha256, "SCRAM-SHA-512": hashlib.sha512}

# How often a broker may have a password hashed. If seldom, whoever listens could guess it fast: this is the least that
# RFC 7677 and Kafka allow. The most is 60 times what Kafka does, and keeps a processor busy for about a second.
LEAST_ITERATIONS, MOST_ITERATIONS = 4096, 1000000

_CHALLENGE = re.compile(
    br"r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+),s=(?P<salt>[A-Za-z0-9/+]+={0,2}),i=(?P<iterations>[0-9]{1,10})(,.*)?\Z",
    re.DOTALL,
)
_SIGNATURE = re.compile(br"v=([A-Za-z0-9/+]+={0,2})(,.*)?\Z", re.DOTALL)
_REFUSAL = re.compile(br"e=([\x20-\x2b\x2d-\x7e]{1,200})")

# There is no channel binding: the first message says so, and the last one repeats that in base64.
_HEADER, _BINDING = b"n,,", b"c=biws"

_Challenge = collections.namedtuple("_Challenge", ("nonce", "salt", "iterations"))


class Scram(Mechanism):
    """SASL/SCRAM authentication. `mechanism` is "SCRAM-SHA-256" or "SCRAM-SHA-512".

    Kafka does not normalize credentials, so kiel first tries `username` and `password` as given. If the broker rejects
    them and SASLprep (RFC 4013) changes them, kiel tries the normalized form. Raises ConfigurationError unless both are
    non-empty strings without NUL characters.
    """

    def __init__(self, username, password, mechanism="SCRAM-SHA-256"):
        # type: (str, str, Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]) -> None
        self.name = settings.one_of("mechanism", mechanism, sorted(HASHES))
        self.username = settings.secret("username", username)
        self._password = settings.secret("password", password)
        self._hash = HASHES[self.name]
        self._salted = None, None
        typed = username, password
        prepared = tuple(prepare(text) or text for text in typed)
        if prepared != typed:
            self.otherwise = Scram(prepared[0], prepared[1], mechanism)

    def exchange(self, host):
        # type: (str) -> Exchange
        return self.exchange_with(host, base64.b64encode(os.urandom(24)))

    def exchange_with(self, host, nonce):
        """As exchange(), with a `nonce` (printable bytes without a comma) that was never used before."""
        name = self.username.encode().replace(b"=", b"=3D").replace(b",", b"=2C")
        first = b"n=%s,r=%s" % (name, nonce)
        answer = yield _HEADER + first
        challenge = _read_challenge(host, answer, nonce)
        last = b"%s,r=%s" % (_BINDING, challenge.nonce)
        said = b",".join([first, answer, last])
        salting = self._salt(challenge.salt, challenge.iterations)
        outcome = yield self._prove(salting, said, last)
        _check_outcome(host, outcome, signature(self._hash, salting.result(), said))

    @gen.coroutine
    def _salt(self, salt, iterations):
        """The salted password. That takes milliseconds, so a thread does it; the last one is kept for the next time."""
        known, salted = self._salted
        if known != (salt, iterations):
            salted = yield ioloop.IOLoop.current().run_in_executor(
                None, hashlib.pbkdf2_hmac, self._hash().name, self._password.encode(), salt, iterations
            )
            self._salted = (salt, iterations), salted
        return salted

    @gen.coroutine
    def _prove(self, salting, said, last):
        salted = yield salting
        return b"%s,p=%s" % (last, base64.b64encode(proof(self._hash, salted, said)))


def proof(hash, salted, said):
    """What proves that a client has the salted password; `said` are the messages of the exchange, as both sign them."""
    key = hmac.new(salted, b"Client Key", hash).digest()
    mask = hmac.new(hash(key).digest(), said, hash).digest()
    return bytes(one ^ other for one, other in zip(key, mask))


def signature(hash, salted, said):
    """What proves that a broker has what the salted password gives."""
    return hmac.new(hmac.new(salted, b"Server Key", hash).digest(), said, hash).digest()


def _read_challenge(host, answer, nonce):
    found = _CHALLENGE.match(answer)
    if not found:
        raise AuthenticationError(host, _refusal(answer) or "the broker's first SCRAM message is malformed")
    if not found.group("nonce").startswith(nonce) or found.group("nonce") == nonce:
        raise AuthenticationError(host, "the broker's SCRAM message has the wrong nonce")
    iterations = int(found.group("iterations"))
    if not LEAST_ITERATIONS <= iterations <= MOST_ITERATIONS:
        raise AuthenticationError(
            host,
            "the broker requested %d SCRAM iterations; kiel accepts %d to %d"
            % (iterations, LEAST_ITERATIONS, MOST_ITERATIONS),
        )
    try:
        salt = base64.b64decode(found.group("salt"))
    except binascii.Error:
        raise AuthenticationError(host, "the broker's SCRAM salt is not valid base64") from None
    return _Challenge(found.group("nonce"), salt, iterations)


def _check_outcome(host, answer, expected):
    found = _SIGNATURE.match(answer)
    if not found:
        raise AuthenticationError(host, _refusal(answer) or "the broker's final SCRAM message is malformed")
    if not hmac.compare_digest(found.group(1), base64.b64encode(expected)):
        raise AuthenticationError(host, "invalid SCRAM server signature; the broker may be an impostor")


def _refusal(answer):
    """What a broker says where it refuses by SCRAM's own means, or None."""
    found = _REFUSAL.match(answer)
    return "the broker rejected the credentials: %s" % found.group(1).decode("ascii") if found else None
