"""A relay that stands before a server, counts who comes, and can be cut like a cable."""
from tornado import gen, iostream, locks, queues, tcpclient, tcpserver

from kiel.runtime import clock
from tests.support.kafka import free_ports

# A server that is about to listen refuses connections, and is tried again at once. A relay has accepted them already,
# so it does the trying, for so long.
TRY_SECONDS, PAUSE_SECONDS = 2, 0.05


class Relay(tcpserver.TCPServer):
    """Passes on what comes to its ``port`` of this machine to another one, and back.

    ``count`` are the connections so far, and ``passed_at`` is when something was passed on last, by kiel's clock.
    """

    def __init__(self, target, port=None):
        super(Relay, self).__init__()
        self.port, self.count, self._target = port or free_ports(1)[0], 0, target
        self.passed_at = float("-inf")
        self._whole, self._streams = locks.Event(), set()
        self._whole.set()
        self.listen(self.port, "127.0.0.1")

    def cut(self):
        """Let nothing through any more, in neither direction, not even that a connection is closed.

        As on a network, nobody is told; what is sent meanwhile gets there after `mend`.
        """
        self._whole.clear()

    def mend(self):
        self._whole.set()

    @gen.coroutine
    def close(self):
        """Take nobody any more, and hang up on all: there is nothing left of it then."""
        self.stop()
        self.mend()
        while self._streams:
            self.hang_up()
            yield gen.moment

    def hang_up(self):
        """End all connections; whoever calls again is connected again."""
        for stream in list(self._streams):
            stream.close()

    @gen.coroutine
    def handle_stream(self, stream, address):
        self.count += 1
        self._streams.add(stream)
        try:
            yield self._whole.wait()
            yield self._join(stream)
        except iostream.StreamClosedError:
            # The server isn't there, or one of them has gone already.
            stream.close()
        finally:
            self._streams.discard(stream)

    @gen.coroutine
    def _join(self, stream):
        onward = yield self._connect()
        self._streams.add(onward)
        try:
            yield self._begin(stream, onward)
            yield [self._pass(stream, onward, False), self._pass(onward, stream, True)]
        finally:
            onward.close()
            self._streams.discard(onward)

    @gen.coroutine
    def _connect(self):
        end = clock.now() + TRY_SECONDS
        while True:
            try:
                onward = yield tcpclient.TCPClient().connect("127.0.0.1", self._target)
                return onward
            except iostream.StreamClosedError:
                if clock.now() > end:
                    raise
            yield gen.sleep(PAUSE_SECONDS)

    @gen.coroutine
    def _begin(self, stream, onward):
        """What comes before all is passed on as it is."""

    @gen.coroutine
    def _pass(self, source, target, is_response):
        """Until one of the two is closed, and then both are."""
        try:
            while True:
                data = yield source.read_bytes(65536, partial=True)
                yield self._whole.wait()
                self.passed_at = clock.now()
                yield target.write(data)
        except iostream.StreamClosedError:
            yield self._whole.wait()
            source.close()
            target.close()


class DelayedRelay(Relay):
    """Delays each direction by `seconds` without limiting throughput. ``drops_responses`` discards what comes back."""

    def __init__(self, target, port, seconds):
        super(DelayedRelay, self).__init__(target, port)
        self.drops_responses, self._seconds = False, seconds

    @gen.coroutine
    def _pass(self, source, target, is_response):
        link = queues.Queue()
        delivering = self._deliver(link, target)
        try:
            while True:
                data = yield source.read_bytes(65536, partial=True)
                if not (is_response and self.drops_responses):
                    link.put_nowait((clock.now() + self._seconds, data))
        except iostream.StreamClosedError:
            link.put_nowait((0, None))
        yield delivering

    @gen.coroutine
    def _deliver(self, link, target):
        target.set_nodelay(True)
        while not target.closed():
            due, data = yield link.get()
            yield gen.sleep(max(0, due - clock.now()))
            yield self._whole.wait()
            if data is None or target.closed():
                target.close()
            else:
                target.write(data)
