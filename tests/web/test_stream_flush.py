"""A handler's own flush() and kiel's writes both complete, whichever of them finds the socket full."""

import asyncio

import pytest

from kiel.web import TopicStreamHandler
from tests.support.stream_clients import Page, Site, run
from tests.support.waiting import until
from tests.web.topic_streams import streaming


class Blockable(TopicStreamHandler):
    """Its socket accepts nothing between block() and unblock()."""

    def block(self):
        self.socket = self.request.connection.stream
        self.socket.write_to_fd = lambda data: 0

    def unblock(self):
        del self.socket.write_to_fd

    def comment(self):
        self.write(": comment\n\n")
        return asyncio.ensure_future(self.flush())


class WithAsyncFlush(Blockable):
    def flush(self, *args, **kwargs):
        return asyncio.shield(super().flush(*args, **kwargs))


@pytest.mark.parametrize("handler_class", [Blockable, WithAsyncFlush])
def test_records_continue_after_a_flush_during_a_pending_write(kiel_cluster, handler_class):
    async def scenario():
        handlers = []
        async with streaming(kiel_cluster) as stream:
            page = Page(Site(stream, handler_class, open=lambda self: handlers.append(self)))
            await until(lambda: page.last)
            (handler,) = handlers
            handler.block()
            kiel_cluster.produce("flights", "a")
            await until(handler.socket.writing)
            handler.comment().cancel()
            flushed = handler.comment()
            handler.unblock()
            kiel_cluster.produce("flights", "b")
            await until(lambda: page.data == ["a", "b"] and flushed.done())

    run(scenario())


def test_flushes_before_and_after_the_first_write_complete(kiel_cluster):
    flushes = []

    def flush_again(handler):
        flushes.append(handler.comment())
        handler.unblock()

    def greet(handler):
        handler.block()
        flushes.append(handler.comment())
        asyncio.get_running_loop().call_soon(flush_again, handler)

    async def scenario():
        async with streaming(kiel_cluster) as stream:
            page = Page(Site(stream, Blockable, open=greet))
            await until(lambda: page.last and [each.done() for each in flushes] == [True, True])

    run(scenario())
