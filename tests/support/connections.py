"""Opens a single connection to a scripted broker."""

from tornado import gen

from kiel import connection
from kiel.connection import attempts
from kiel.protocol.metadata import MetadataRequest

SETTINGS = connection.Settings(request_timeout=0.5, connect_timeout=5.0)


def metadata_request():
    return MetadataRequest(topics=[])


@gen.coroutine
def connected(broker, settings=SETTINGS):
    opened = yield attempts.connect(broker.host, broker.port, settings, set())
    return opened
