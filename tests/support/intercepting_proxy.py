"""A proxy that lets a test read, replace or drop a real broker's responses."""

import asyncio
import collections
import struct

from kiel.protocol.metadata import MetadataRequest
from kiel.testing import apis
from kiel.testing.framing import Call, response_frame

_HEADER = struct.Struct(">hhih")  # API key, version, correlation id, length of the client id


async def _read_frame(reader):
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


def _framed(data):
    return len(data).to_bytes(4, "big") + data


class InterceptingProxy:
    """A proxy for the broker at `address`. Pass ``address_map`` to a client.

    ``seen`` is {API name: requests} for the `watched` APIs, which must use flexible versions. ``hooks`` maps such a
    name to a coroutine function (request, forward) that returns the response, or None to close the connection.
    ``await forward()`` returns the broker's response.
    """

    def __init__(self, address, watched):
        self._address = address
        self._tasks = []
        self._watched = {key: each for key, each in apis.REQUESTS.items() if each.api in watched}
        self.seen = collections.defaultdict(list)
        self.hooks = {}

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.address_map = {self._address: "127.0.0.1:%d" % self._server.sockets[0].getsockname()[1]}
        return self

    async def __aexit__(self, *error):
        self._server.close()
        for task in self._tasks:
            task.cancel()
        for result in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(result, Exception) and not isinstance(result, (ConnectionError, asyncio.IncompleteReadError)):
                raise result

    def _accept(self, reader, writer):
        self._tasks.append(asyncio.ensure_future(self._serve(reader, writer)))
        self._tasks[-1].add_done_callback(lambda _: writer.close())

    async def _serve(self, reader, writer):
        from_broker, to_broker = await asyncio.open_connection(*self._address.split(":"))

        async def exchange(data):
            to_broker.write(_framed(data))
            return await _read_frame(from_broker)

        try:
            while True:
                frame = await self._respond(await _read_frame(reader), exchange)
                if frame is None:
                    break
                writer.write(frame)
        finally:
            to_broker.close()

    async def _respond(self, data, exchange):
        key, version, correlation_id, length = _HEADER.unpack_from(data)
        is_version_probe = key == MetadataRequest.key and version == 1
        if key not in self._watched or is_version_probe:
            return _framed(await exchange(data))
        request = self._watched[key].decode(data, version, _HEADER.size + length + 1)
        self.seen[request.api].append(request)

        async def forward():
            return request.response.decode(await exchange(data), version, 5)

        hook = self.hooks.get(request.api)
        response = await (forward() if hook is None else hook(request, forward))
        call = Call(request.api, version, request, 0, 0, correlation_id, None)
        return None if response is None else response_frame(response, call)
