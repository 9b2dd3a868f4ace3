"""Every hook applies to both transports, wherever it stands among the base classes, with and without super()."""

import asyncio
import itertools

import pytest
from tornado import gen, web, websocket

import kiel
from kiel.web import TopicStream, TopicStreamHandler
from kiel.web.stream import handler as handler_module
from tests.support.stream_clients import Page, Site, WebSocketPage, run
from tests.support.waiting import until

TRANSPORTS = Page, WebSocketPage

# {position: (the base class of the class that defines the hook, whether it is listed before TopicStreamHandler)}
POSITIONS = {
    "subclass": (TopicStreamHandler, True),
    "mixin first": (object, True),
    "mixin second": (object, False),
    "RequestHandler first": (web.RequestHandler, True),
    "RequestHandler second": (web.RequestHandler, False),
    "WebSocketHandler first": (websocket.WebSocketHandler, True),
    "WebSocketHandler second": (websocket.WebSocketHandler, False),
}


def handler_with(position, name, make_hook):
    """Return a handler class. `make_hook` receives a function that calls super()'s method, and returns the hook."""
    base, is_first = POSITIONS[position]
    rules = type("Rules", (base,), {})
    setattr(rules, name, make_hook(lambda self, *args, **kwargs: getattr(super(rules, self), name)(*args, **kwargs)))
    return type("Feed", (rules, TopicStreamHandler) if is_first else (TopicStreamHandler, rules), {})


def is_ann(handler):
    return handler.request.headers.get("User") == "ann"


def forbid(handler):
    raise web.HTTPError(403)


def verdict(inherited):
    return lambda self, *args: bool(inherited(self, *args)) and is_ann(self)


def refusing(refuse):
    """Return a hook that calls `refuse` for everybody but Ann."""

    def make_hook(inherited):
        def hook(self, *args):
            result = inherited(self, *args)
            return result if is_ann(self) else refuse(self) and None

        return hook

    return make_hook


def refusing_later(refuse):
    def make_hook(inherited):
        async def hook(self):
            inherited(self)
            await asyncio.sleep(0.03)
            if not is_ann(self):
                refuse(self)

        return hook

    return make_hook


def closing_in_gen_coroutine(inherited):
    @gen.coroutine
    def hook(self):
        inherited(self)
        yield gen.sleep(0.03)
        if not is_ann(self):
            self.close()

    return hook


def authenticated(inherited):
    return web.authenticated(lambda self: inherited(self))


def finish_early(handler):
    raise web.Finish()


# (hook, how it refuses): the function that makes it
CHECKS = {
    ("may_subscribe", "False"): verdict,
    ("may_subscribe", "authenticated"): authenticated,
    ("accepts", "False"): verdict,
    ("check_origin", "False"): verdict,
    ("prepare", "HTTPError"): refusing(forbid),
    ("prepare", "Finish"): refusing(finish_early),
    ("prepare", "send_error"): refusing(lambda self: self.send_error(403)),
    ("prepare", "set_status"): refusing(lambda self: self.set_status(403)),
    ("prepare", "close"): refusing(lambda self: self.close()),
    ("prepare", "coroutine"): refusing_later(forbid),
    ("prepare", "authenticated"): authenticated,
    ("select_subprotocol", "HTTPError"): refusing(forbid),
    ("select_subprotocol", "close"): refusing(lambda self: self.close()),
    ("open", "close"): refusing(lambda self: self.close()),
    ("open", "HTTPError"): refusing(forbid),
    ("open", "Finish"): refusing(finish_early),
    ("open", "coroutine closes"): refusing_later(lambda self: self.close()),
    ("open", "coroutine raises"): refusing_later(forbid),
    ("open", "gen.coroutine"): closing_in_gen_coroutine,
    ("open", "authenticated"): authenticated,
}


@pytest.fixture
def streaming(kiel_cluster, logbook):
    """Return a function that runs a scenario with a stream whose buffer holds the record 1."""
    kiel_cluster.create_topic("flights", 1)
    kiel_cluster.produce("flights", 1)

    async def with_stream(scenario, options):
        async with TopicStream(kiel_cluster.brokers, "flights", **options) as stream:
            await scenario(stream)

    yield lambda scenario, **options: run(with_stream(scenario, options))
    for text in "403 GET", "500 GET", "Uncaught exception":
        logbook.allow(text)


def site_of(stream, handler):
    return Site(stream, handler, settings={"login_url": "/login"}, get_current_user=is_ann)


async def received(site, transport, user="ann"):
    """Return the records that a page starts with. The server sends its position only after those."""
    page = transport(site, User=user, Origin="http://" + site.address.split("/")[0])
    await until(lambda: page.last or page.ended.done())
    await page.leave()
    return page.data


@pytest.mark.parametrize("name, refusal", CHECKS)
def test_access_check_applies_in_every_position_to_both_transports(streaming, name, refusal):

    async def scenario(stream):
        for position, calls_super in itertools.product(POSITIONS, [True, False]):
            default = True if name in ("may_subscribe", "accepts", "check_origin") else None

            def make_hook(inherited, calls_super=calls_super, default=default):
                return CHECKS[name, refusal](inherited if calls_super else lambda *_: default)

            site = site_of(stream, handler_with(position, name, make_hook))
            pages = [received(site, transport, user) for transport in TRANSPORTS for user in ("ann", "eve")]
            assert await asyncio.gather(*pages) == [["1"], []] * 2, (position, calls_super)

    streaming(scenario)


def test_routing_keys_and_current_user_apply_in_every_position(streaming):
    async def scenario(stream):
        for position, transport in itertools.product(POSITIONS, TRANSPORTS):
            keys = handler_with(position, "routing_keys", lambda _: lambda self: [is_ann(self)])
            user = handler_with(position, "get_current_user", lambda _: is_ann)
            for site in Site(stream, keys), Site(stream, user, routing_keys=lambda self: [self.current_user]):
                assert [await received(site, transport, each) for each in ("ann", "eve")] == [["1"], []], position

    streaming(scenario, route=lambda record: True)


@pytest.mark.parametrize("position", POSITIONS)
def test_authenticated_get_applies_or_class_is_refused(streaming, position):
    def define():
        base, is_first = POSITIONS[position]

        class Rules(base):
            @web.authenticated
            def get(self):
                return super().get()

        return type("Feed", (Rules, TopicStreamHandler) if is_first else (TopicStreamHandler, Rules), {})

    async def scenario(stream):
        site = site_of(stream, define())
        for transport in TRANSPORTS:
            assert [await received(site, transport, user) for user in ("ann", "eve")] == [["1"], []]

    if position.endswith("second"):
        with pytest.raises(kiel.UsageError, match=r"Feed would never call Rules.get\(\).* List Rules before"):
            define()
    else:
        streaming(scenario)


def test_later_base_class_keeps_its_own_page_and_constructor(streaming):
    class NotFound(web.RequestHandler):
        def initialize(self, database):
            raise AssertionError

        def get(self):
            raise web.HTTPError(404)

    class Named:
        def __init__(self):
            self.name = "ann"

        def may_subscribe(self):
            return self.name == self.request.headers["User"]

    async def scenario(stream):
        site = Site(stream, type("Feed", (TopicStreamHandler, NotFound, Named), {}))
        for transport in TRANSPORTS:
            assert [await received(site, transport, user) for user in ("ann", "eve")] == [["1"], []]

    streaming(scenario)


def test_chain_of_filters_continues_after_tornados_classes(streaming):
    class Base(web.RequestHandler):
        def accepts(self, record):
            return super().accepts(record)

    class Mixin:
        def accepts(self, record):
            return super().accepts(record) and is_ann(self)

    class Feed(TopicStreamHandler, Base):
        def accepts(self, record):
            return TopicStreamHandler.accepts(self, record)

    async def scenario(stream):
        site = Site(stream, type("Own", (Feed, Mixin), {}))
        assert [await received(site, Page, user) for user in ("ann", "eve")] == [["1"], []]

    streaming(scenario)


def test_class_is_refused_if_tornado_ends_a_chain_of_checks():
    class Base(web.RequestHandler):
        def prepare(self):
            super().prepare()

    class Mixin:
        prepare = forbid

    with pytest.raises(kiel.UsageError, match=r"Mixin.prepare\(\)"):
        type("Feed", (TopicStreamHandler, Base, Mixin), {})
    type("Feed", (TopicStreamHandler, Mixin, Base), {})


@pytest.mark.parametrize(
    "name", ["initialize", "prepare", "open", "on_close", "on_finish", "on_connection_close", "set_default_headers"]
)
def test_lifecycle_hook_neither_stops_nor_leaks_a_stream(streaming, caplog, name):
    async def scenario(stream):
        for position, calls_super, transport in itertools.product(POSITIONS, [True, False], TRANSPORTS):
            calls = []
            closed = []

            def make_hook(inherited, calls=calls, calls_super=calls_super):
                return lambda self, **kwargs: calls.append(name) or (inherited(self, **kwargs) if calls_super else None)

            methods = {} if name == "on_close" else {"on_close": lambda self, closed=closed: closed.append(self)}
            site = Site(stream, handler_with(position, name, make_hook), **methods)
            case = position, calls_super, transport
            assert await received(site, transport) == ["1"], case
            await until(lambda: not stream.spectator_count)
            await until(lambda done=closed if methods else calls: done)
            assert len(closed) == bool(methods), case
            if name not in ("initialize", "on_connection_close") or POSITIONS[position][1]:
                await until(lambda calls=calls: calls)
                assert calls == [name], case

    streaming(scenario)
    assert "Uncaught exception" not in caplog.text


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_open_may_use_websocket_methods(streaming, logbook, transport):
    class Greeting(TopicStreamHandler):
        async def open(self):
            self.set_nodelay(True)
            self.ping()
            await self.write_message({"records": ["hello"], "missed": 0, "last": ""})

    async def scenario(stream):
        assert await received(Site(stream, Greeting), transport) == (["1"] if transport is Page else ["hello", "1"])

    streaming(scenario)
    if transport is Page:
        logbook.expect("Greeting.write_message() sends nothing")


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_override_of_close_without_super_does_not_keep_browser(streaming, transport):
    async def scenario(stream):
        page = transport(Site(stream, close=lambda self, *_: None))
        await page.until(1)
        await stream.close()
        await page.ended

    streaming(scenario)


async def await_cancelled_lookup(handler):
    lookup = asyncio.Future()
    lookup.cancel()
    await lookup


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize(
    "methods, text",
    [
        ({"get": lambda self: TopicStreamHandler.get(self) and None}, "must return or await the result of super().get"),
        ({"send": lambda self, message: None}, "writing to a browser failed"),
        ({"open": lambda self, room: None}, "missing 1 required positional argument"),
        ({"open": await_cancelled_lookup}, "CancelledError"),
        ({"may_subscribe": await_cancelled_lookup}, "CancelledError"),
        ({"open": lambda self: (yield)}, "open returned a generator"),
        ({"accepts": gen.coroutine(lambda self, record: True)}, "accepts returned an awaitable"),
    ],
)
def test_mistake_that_stops_a_stream_is_logged(streaming, logbook, caplog, transport, methods, text):
    async def scenario(stream):
        assert await received(Site(stream, **methods), transport) == []

    streaming(scenario)
    assert text in caplog.text
    logbook.allow("failed for topic flights")


def test_handshake_that_skips_the_access_checks_receives_nothing(streaming, caplog):
    async def scenario(stream):
        assert await received(Site(stream, get=websocket.WebSocketHandler.get), WebSocketPage) == []

    streaming(scenario)
    assert "must call super().get()" in caplog.text


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_slow_open_is_logged(streaming, logbook, caplog, monkeypatch, transport):
    monkeypatch.setattr(handler_module, "SLOW_OPEN_SECONDS", 0)

    async def scenario(stream):
        site = Site(stream, open=lambda self: until(lambda: "has not returned" in caplog.text))
        assert await received(site, transport) == ["1"]

    streaming(scenario)
    logbook.expect("Handler.open() has not returned")


def censoring(inherited):
    return lambda self, message, binary=False: inherited(self, message.replace('["1"]', '["censored"]'), binary)


@pytest.mark.parametrize("position", POSITIONS)
def test_write_message_filter_applies_to_websockets_and_refuses_server_sent_events(streaming, logbook, position):
    async def scenario(stream):
        site = Site(stream, handler_with(position, "write_message", censoring))
        assert await received(site, WebSocketPage) == ["censored"]
        page = Page(site)
        await until(lambda: page.code)
        assert (page.code, page.data) == (403, [])

    streaming(scenario)
    logbook.expect("Feed refuses server-sent events")


def test_write_message_filter_that_open_installs_refuses_server_sent_events(streaming, logbook):
    def install(handler):
        handler.write_message = lambda message, binary=False: None

    async def scenario(stream):
        page = Page(Site(stream, open=install))
        await until(lambda: page.code)
        assert page.code == 403

    streaming(scenario)
    logbook.expect("Handler refuses server-sent events")
