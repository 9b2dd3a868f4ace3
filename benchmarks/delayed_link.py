"""A loopback relay that adds a 20 ms round trip: ``delayed_link.py PORT TARGET_PORT``. It exits when stdin closes."""

import asyncio
import contextlib
import sys

ONE_WAY_SECONDS = 0.010
READ_BYTES = 4 * 1024 * 1024


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    def deliver(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    # Clients reset their connections when they exit with responses unread.
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while not reader.at_eof():
            data = await reader.read(READ_BYTES)
            asyncio.get_running_loop().call_later(ONE_WAY_SECONDS, deliver, data)
        await asyncio.sleep(ONE_WAY_SECONDS)


async def main(port: int, target: int) -> None:
    async def connect(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        broker_reader, broker_writer = await asyncio.open_connection("127.0.0.1", target, limit=READ_BYTES)
        await asyncio.gather(forward(client_reader, broker_writer), forward(broker_reader, client_writer))

    server = await asyncio.start_server(connect, "127.0.0.1", port, limit=READ_BYTES)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    server.close()


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
