"""How ``kiel consume`` recognizes that its reader has gone, on each operating system."""

import asyncio
import contextlib
import errno
import socket
import sys
from unittest import mock

import pytest

from kiel import KielError
from kiel.cli.commands.consume import StdoutWriter


@pytest.mark.parametrize("platform, expected", [("win32", BrokenPipeError), ("linux", KielError)])
def test_einval_means_a_closed_pipe_only_on_windows(platform, expected):
    async def write():
        failing_write = mock.patch("os.write", side_effect=OSError(errno.EINVAL, "Invalid argument"))
        with contextlib.closing(StdoutWriter(1)) as writer, failing_write, mock.patch.object(sys, "platform", platform):
            await writer.write(b"record\n")

    with pytest.raises(expected):
        asyncio.run(write())


def test_pollhup_means_a_closed_pipe():
    """Linux reports POLLHUP for a socket, as macOS does for a pipe."""
    output, reader = socket.socketpair()
    with output, contextlib.closing(StdoutWriter(output.fileno())) as writer:
        writer.check()
        reader.close()
        with pytest.raises(BrokenPipeError):
            writer.check()
