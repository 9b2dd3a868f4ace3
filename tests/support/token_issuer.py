"""An OAuth token endpoint on loopback, and a scripted broker's check of its tokens."""

import asyncio
import base64
import collections
import contextlib
import json
import queue
import threading
import time
from urllib.parse import parse_qsl

from tornado import gen, httputil, ioloop, iostream, netutil, tcpserver

from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from tests.support.secrets import PASSWORD

CLIENT_ID = "billing"
ISSUER = "https://issuer.test"
AUDIENCE = "kafka"
# A reply that never comes
HANG = object()

Request = collections.namedtuple("Request", ("path", "credentials", "form"))


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def json_part(document):
    return base64url(json.dumps(document, separators=(",", ":")).encode("ascii"))


def unsigned_jwt(claims):
    """Its header is one of tests.support.secrets, so a test fails if it appears in a log or an error."""
    return "%s.%s." % (json_part({"alg": "none"}), json_part(claims))


def http(status, body=b"", headers=""):
    """Return the bytes of an HTTP response. A `body` that is not bytes is sent as JSON."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode("ascii")
    return ("HTTP/1.1 %d Status\r\nContent-Length: %d\r\n%s\r\n" % (status, len(body), headers)).encode("ascii") + body


class TokenIssuer(tcpserver.TCPServer):
    """Issues JWTs that last `life` seconds, on the current event loop.

    It accepts any assertion, and ``credentials``. ``reply`` replaces its responses with bytes, or with HANG.
    ``tokens`` lists what it has issued, ``streams`` holds the open connections, and ``headers`` the latest request's.
    """

    def __init__(self, life=100, ssl_context=None, sign=unsigned_jwt):
        super().__init__(ssl_options=ssl_context)
        self.life = life
        self.credentials = "%s:%s" % (CLIENT_ID, PASSWORD)
        self.reply = None
        self.delay = 0
        self.requests = []
        self.headers = None
        self.tokens = []
        self.streams = set()
        self._sign = sign
        sockets = netutil.bind_sockets(0, "127.0.0.1")
        self.url = "%s://127.0.0.1:%d/token" % ("https" if ssl_context else "http", sockets[0].getsockname()[1])
        self.add_sockets(sockets)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.stop()
        for stream in list(self.streams):
            stream.close()

    @gen.coroutine
    def handle_stream(self, stream, address):
        self.streams.add(stream)
        try:
            request, self.headers = yield _read_request(stream)
            self.requests.append(request)
            if self.delay:
                yield gen.sleep(self.delay)
            if self.reply is HANG:
                yield stream.read_until_close()
            else:
                yield stream.write(self._answer(request) if self.reply is None else self.reply)
        except OSError, iostream.StreamClosedError:
            pass  # The client has left, or has rejected the certificate.
        stream.close()
        self.streams.discard(stream)

    def _answer(self, request):
        if request.credentials != self.credentials and "client_assertion" not in request.form:
            return http(
                401, {"error": "invalid_client", "error_description": "Unknown client %s" % request.credentials}
            )
        return http(200, {"access_token": self.issue(), "token_type": "Bearer", "expires_in": self.life})

    def issue(self):
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": CLIENT_ID, "iat": now, "exp": now + self.life + 1}
        self.tokens.append(self._sign(dict(claims, jti=str(len(self.tokens)))))
        return self.tokens[-1]


@gen.coroutine
def _read_request(stream):
    line, _, rest = (yield stream.read_until(b"\r\n\r\n")).decode().partition("\r\n")
    headers = httputil.HTTPHeaders.parse(rest)
    body = yield stream.read_bytes(int(headers["Content-Length"]))
    basic = headers.get("Authorization")
    credentials = basic and base64.b64decode(basic[len("Basic ") :]).decode("utf-8")
    return (Request(line.split()[1], credentials, dict(parse_qsl(body.decode()))), headers)


@contextlib.contextmanager
def in_thread(**options):
    """Run a TokenIssuer on an event loop of its own."""
    started = queue.Queue()

    def serve():
        loop = ioloop.IOLoop(make_current=False)
        loop.add_callback(lambda: started.put((loop, TokenIssuer(**options))))
        loop.start()
        loop.asyncio_loop.run_until_complete(asyncio.sleep(0))
        loop.close()

    thread = threading.Thread(target=serve)
    thread.start()
    loop, issuer = started.get(timeout=60)
    try:
        yield issuer
    finally:
        loop.add_callback(issuer.__exit__)
        loop.add_callback(loop.stop)
        thread.join()


class TokenCheck:
    """Makes a scripted broker require OAUTHBEARER. ``logins`` lists the (token, extensions) that it has received.

    It rejects the tokens in ``revoked``: with a challenge first, like Kafka, or else with an error code alone.
    """

    def __init__(self, broker, session_seconds=0, sends_challenge=True):
        self.logins = []
        self.revoked = set()
        self._session_ms = int(1000 * session_seconds)
        self._sends_challenge = sends_challenge
        broker.topics = {"t": {0: 1}}
        broker.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["OAUTHBEARER"]))
        broker.on("sasl_authenticate", self._respond)

    @property
    def tokens(self):
        return [token for token, _ in self.logins]

    def _respond(self, call):
        status = '{"status":"invalid_token"}'
        if call.body.auth_bytes != b"\x01":
            self.logins.append(parse_login(call.body.auth_bytes))
            if self.logins[-1][0] not in self.revoked:
                return SaslAuthenticateResponse(session_lifetime_ms=self._session_ms)
            if self._sends_challenge:
                return SaslAuthenticateResponse(auth_bytes=status.encode("ascii"))
        return SaslAuthenticateResponse(error_code=58, error_message=status)


def parse_login(message):
    """Return the token and the extensions of an OAUTHBEARER message."""
    pairs = dict(each.split("=", 1) for each in bytes(message).decode().split("\x01")[1:] if each)
    return pairs.pop("auth")[len("Bearer ") :], pairs
