"""Every request through the Bridge completes."""

from kazoo.exceptions import ConnectionClosedError

from kiel.zookeeper.bridge import Bridge
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.waiting import failure, until
from tests.zookeeper.test_allocator import ForgetfulHandler


@on_loop()
def test_request_after_stop_fails():
    bridge = Bridge("127.0.0.1:%d" % free_ports(1)[0], 4, {"handler": ForgetfulHandler()}, lambda *_: None)
    bridge.start()
    yield bridge.stop()
    for request in bridge.call("exists", "/"), bridge.transact([("check", ("/", 0))]):
        yield until(request.done, 2)
        assert isinstance((yield failure(request)), ConnectionClosedError)
