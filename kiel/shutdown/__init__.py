"""Graceful shutdown of an application, on every supported Python: the implementation of ``run_until_stopped``."""

from kiel.shutdown.graceful_shutdown import RecordsLostError

__all__ = ["RecordsLostError"]
