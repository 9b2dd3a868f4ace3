"""The buffers that responses are read into."""

from kiel.protocol import records

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401

    from kiel.protocol.conversation import Conversation  # noqa: F401

# A frame between these sizes gets its own buffer, which avoids copying it. A larger frame is not allocated before its
# bytes arrive, because the announced length is untrusted.
LARGE_BYTES = 64 * 1024
MAX_BUFFERED_BYTES = 5 * 1024 * 1024

# The maximum read per event-loop iteration. Decrypting this much takes about a millisecond.
MAX_READ_BYTES = 1024 * 1024

# glibc returns free memory to the kernel once it exceeds twice the largest block freed so far (see M_MMAP_THRESHOLD in
# mallopt(3)). Frames and their values cross that limit constantly, and each then pays a page fault per 4 KiB. Freeing
# one larger block raises the limit. The compiled Blank does not touch its pages.
if records.implementation == "compiled":
    records.Blank(2 * MAX_BUFFERED_BYTES)


class ReadBuffer(object):
    """Supplies buffers for the bytes that `conversation` needs next, like ``asyncio.BufferedProtocol``."""

    def __init__(self, conversation):
        # type: (Conversation) -> None
        self._conversation = conversation
        self._chunk = memoryview(bytearray(LARGE_BYTES))
        self._buffer = self._chunk
        self._frame = None  # type: Optional[records.Blank]

    def get_buffer(self):
        # type: () -> memoryview
        """Return the buffer for the next read."""
        if self._frame is None:
            wanted = self._conversation.wanted
            if wanted < LARGE_BYTES:
                return self._buffer
            if wanted > MAX_BUFFERED_BYTES:
                self._buffer = memoryview(records.Blank(MAX_READ_BYTES))
            else:
                begun = self._conversation.give_back()
                self._frame = records.Blank(self._conversation.wanted)
                whole = memoryview(self._frame)
                whole[: len(begun)] = begun
                self._buffer = whole[len(begun) :]
        return self._buffer[:MAX_READ_BYTES]

    def buffer_updated(self, count):
        # type: (int) -> Optional[bytes]
        """Return the bytes to decode after reading `count` bytes, or None while a large frame is incomplete."""
        if self._frame is None:
            data = self._buffer[:count].tobytes()
        elif count < len(self._buffer):
            self._buffer = self._buffer[count:]
            return None
        else:
            data = self._frame.data
        self._frame = None
        self._buffer = self._chunk
        return data
