"""kazoo's threading handler, with a cheaper way to wait for its sockets."""

import select
from collections.abc import Sequence
from typing import Any

from kazoo.handlers.threading import SequentialThreadingHandler

type Sockets = Sequence[Any]


class PollHandler(SequentialThreadingHandler):
    """kazoo waits five times per request, and opens a new selector each time. ``poll()`` needs one system call."""

    def select(
        self, readers: Sockets, writers: Sockets, errors: Sockets, timeout: float | None = None
    ) -> tuple[Sockets, Sockets, Sockets]:
        """Like ``select.select``. A socket with an error counts as ready, so that its next call raises the error."""
        sockets = {each.fileno(): each for each in readers or writers}
        is_invalid = -1 in sockets or (timeout is not None and timeout < 0)
        # kazoo waits in one direction at a time. Windows has no poll().
        if is_invalid or errors or (readers and writers) or not hasattr(select, "poll"):
            selected: tuple[Sockets, Sockets, Sockets] = super().select(readers, writers, errors, timeout)
            return selected
        poll = select.poll()
        for descriptor in sockets:
            poll.register(descriptor, select.POLLIN if readers else select.POLLOUT)
        ready = [sockets[descriptor] for descriptor, _ in poll.poll(None if timeout is None else 1000 * timeout)]
        return (ready, [], []) if readers else ([], ready, [])
