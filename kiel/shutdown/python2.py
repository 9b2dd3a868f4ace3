"""``run_until_stopped`` for Python 2.7. Python 3 has a cancellable native coroutine, in ``kiel.web.shutdown``."""

from tornado import gen

from kiel import settings
from kiel.shutdown.graceful_shutdown import GracefulShutdown
from kiel.shutdown.stop_trigger import StopTrigger

if False:  # Python 2.7 has no typing module.
    from typing import Any, Generator  # noqa: F401


@gen.coroutine
def run_until_stopped(server, *parts, **options):
    # type: (object, *object, **Any) -> Generator[Any, Any, None]
    """Wait for SIGTERM or SIGINT, then shut down gracefully: the server, consumers, and producers last.

    `parts` are clients and Futures. The options are `timeout_ms`, `delay_ms`, `drain_ms` and `reset_child_signals`.
    """
    reset_child_signals = settings.flag("reset_child_signals", options.pop("reset_child_signals", False))
    shutdown = GracefulShutdown(server, parts, (), **options)
    with StopTrigger(shutdown.tasks, reset_child_signals) as triggered:
        reason = yield triggered
        yield shutdown.run(reason)
    shutdown.raise_error()
