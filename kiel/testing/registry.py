"""An in-memory Schema Registry for tests."""

import base64
import collections
import json
import re
import uuid
from typing import Any

from tornado import gen, httpserver, netutil, web

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.testing.cluster_loop import LoopThread

type Response = tuple[int, Any]


def _error(code: int, message: str) -> Response:
    """The first three digits of a registry error code are the HTTP status."""
    return int(str(code)[:3]), {"error_code": code, "message": message}


def _entry(body: dict[str, Any]) -> dict[str, Any]:
    """Return a request's schema in the form of a response, which omits the defaults."""
    given = {name: body.get(name) for name in ("schema", "schemaType", "references")}
    return {name: value for name, value in given.items() if value and value != "AVRO"}


def _normalized(entry: dict[str, Any]) -> dict[str, Any]:
    if entry.get("schemaType") == "PROTOBUF":
        return entry
    text = entry["schema"]
    if "schemaType" not in entry:
        # An Avro schema may have comments.
        text = re.sub(r'(?s)("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/', lambda found: found.group(1) or " ", text)
    return dict(entry, schema=json.loads(text))


class RegistryState:
    """Schemas, subjects and injected faults. Schema id N is ``schemas[N - 1]``, and has the GUID with the number N."""

    def __init__(self, authorization: str | None) -> None:
        self.authorization = authorization
        self.is_down = False
        self.schemas: list[dict[str, Any]] = []
        self.subjects: dict[str, list[int]] = {}
        self.errors: collections.deque[Response] = collections.deque()
        self.requests: list[tuple[str, str]] = []

    def register(self, subject: str, entry: dict[str, Any]) -> int:
        if entry not in self.schemas:
            self.schemas.append(entry)
        schema_id = self.schemas.index(entry) + 1
        versions = self.subjects.setdefault(subject, [])
        if schema_id not in versions:
            versions.append(schema_id)
        return schema_id

    def schema(self, schema_id: int) -> Response:
        is_known = 0 < schema_id <= len(self.schemas)
        return (200, self.schemas[schema_id - 1]) if is_known else _error(40403, "Schema not found")

    def version(self, subject: str, version: Any) -> Response:
        ids = self.subjects.get(subject)
        if not ids:
            return _error(40401, "Subject not found")
        number = len(ids) if version == "latest" else int(version)
        if not 0 < number <= len(ids):
            return _error(40402, "Version not found")
        return 200, dict(self.schemas[ids[number - 1] - 1], subject=subject, version=number, id=ids[number - 1])

    def find(self, subject: str, entry: dict[str, Any], normalize: bool) -> Response:
        for number, schema_id in enumerate(self.subjects.get(subject, ()), 1):
            stored = self.schemas[schema_id - 1]
            if stored == entry or (normalize and _normalized(stored) == _normalized(entry)):
                return self.version(subject, number)
        return _error(40403, "Schema not found") if subject in self.subjects else _error(40401, "Subject not found")


class RegistryHandler(web.RequestHandler):
    """Applies faults and authentication. Subclasses implement the routes."""

    def initialize(self) -> None:
        self.state: RegistryState = self.settings["state"]

    def prepare(self) -> None:
        state = self.state
        state.requests.append((str(self.request.method), str(self.request.uri)))
        if state.is_down:
            self.detach().close()
        elif state.errors:
            self.respond(state.errors.popleft())
        elif state.authorization not in (None, self.request.headers.get("Authorization")):
            self.respond(_error(401, "Unauthorized"))

    def respond(self, response: Response) -> None:
        self.set_status(response[0])
        self.set_header("Content-Type", "application/vnd.schemaregistry.v1+json")
        self.finish(json.dumps(response[1]))


class SchemaHandler(RegistryHandler):
    def get(self, number: str | None, guid: str) -> None:
        self.respond(self.state.schema(int(number) if number else uuid.UUID(guid).int))


class VersionHandler(RegistryHandler):
    def get(self, subject: str, version: str) -> None:
        self.respond(self.state.version(subject, version))


class SubjectHandler(RegistryHandler):
    def post(self, subject: str, versions: str | None) -> None:
        try:
            entry = _entry(json.loads(self.request.body))
            _normalized(entry)
            references = [self.state.version(each["subject"], each["version"]) for each in entry.get("references", ())]
        except AttributeError, KeyError, TypeError, ValueError:
            return self.respond(_error(42201, "Invalid schema"))
        if any(status != 200 for status, _ in references):
            self.respond(_error(42201, "Invalid schema: a reference is not registered"))
        elif versions:
            self.respond((200, {"id": self.state.register(subject, entry)}))
        else:
            self.respond(self.state.find(subject, entry, self.get_argument("normalize", "").lower() == "true"))


ROUTES: Any = [
    (r"/schemas/(?:ids/(-?\d+)|guids/([\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}))", SchemaHandler),
    (r"/subjects/([^/]+)/versions/(latest|\d+)", VersionHandler),
    (r"/subjects/([^/]+)(/versions)?", SubjectHandler),
]


class EmbeddedRegistry:
    """An in-memory Schema Registry at ``url``, on a free port of 127.0.0.1. It does not check compatibility.

    Use it as a context manager or call ``close()``.

    :param auth: the (user, password) or bearer token that requests must carry
    :param ssl_options: a server SSLContext, for HTTPS
    """

    def __init__(self, auth: Any = None, ssl_options: Any = None) -> None:
        if isinstance(auth, (tuple, list)):
            auth = "Basic " + base64.b64encode(":".join(auth).encode()).decode()
        elif auth is not None:
            auth = "Bearer " + settings.secret("auth", auth)
        self._state = RegistryState(auth)
        self._thread = LoopThread()
        self._is_closed = False
        port = self._thread.submit(self._listen, ssl_options).result()
        self.url = "%s://127.0.0.1:%d" % ("https" if ssl_options else "http", port)

    def _listen(self, ssl_options: Any) -> int:
        application = web.Application(ROUTES, state=self._state, log_function=lambda handler: None)
        self._server = httpserver.HTTPServer(application, ssl_options=ssl_options)
        sockets = netutil.bind_sockets(0, "127.0.0.1")
        self._server.add_sockets(sockets)
        return sockets[0].getsockname()[1]

    def __enter__(self) -> EmbeddedRegistry:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the server. Calling it again is safe."""
        if not self._is_closed:
            self._is_closed = True
            self._thread.submit(self._stop).result()
            self._thread.stop()

    @gen.coroutine
    def _stop(self) -> Any:
        self._server.stop()
        yield self._server.close_all_connections()

    def register(
        self, subject: str, schema: Any, schema_type: str = "AVRO", references: dict[str, tuple[str, int]] | None = None
    ) -> int:
        """Add a schema (text or parsed JSON) without validating it, and return its id.

        :param schema_type: "AVRO", "JSON" or "PROTOBUF"
        :param references: {name: (subject, version)}
        """
        body = {
            "schema": schema if isinstance(schema, str) else json.dumps(schema, default=dict),
            "schemaType": settings.one_of("schema_type", schema_type, ("AVRO", "JSON", "PROTOBUF")),
            "references": [dict(name=name, subject=to[0], version=to[1]) for name, to in (references or {}).items()],
        }
        return self._thread.submit(self._state.register, settings.text("subject", subject), _entry(body)).result()

    def subjects(self) -> dict[str, list[int]]:
        """Return {subject: the schema id of each version}."""
        return {subject: list(ids) for subject, ids in list(self._state.subjects.items())}

    def requests(self) -> list[tuple[str, str]]:
        """Return the (method, path) of every request so far."""
        return list(self._state.requests)

    def down(self) -> None:
        """Close every connection without a response, until ``up()``."""
        self._state.is_down = True

    def up(self) -> None:
        """End the outage."""
        self._state.is_down = False

    def push_errors(self, codes: list[int], message: str = "Injected error") -> None:
        """Fail the next requests, one per code: an HTTP status such as 503, or a registry code such as 40403."""
        if not isinstance(codes, (list, tuple)):
            raise ConfigurationError("codes must be a list, not %s" % settings.describe(codes))
        self._state.errors.extend([_error(settings.whole("an error code", code, 200), message) for code in codes])
