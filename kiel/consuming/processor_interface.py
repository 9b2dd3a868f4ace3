"""The interface through which ``process()`` drives a consumer without changing its settings."""

if False:  # Python 2.7 has no typing module.
    from typing import Any, Set  # noqa: F401

    from kiel.consuming.consumer_interface import GroupMember  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401


class Processor(object):
    """Receives all of a consumer's records and commits their offsets itself.

    While it is ``Assignment.processor``, the consumer delivers raw values, does not autocommit, and calls the methods
    below instead of the application's rebalance callbacks. A processor applies backpressure with
    ``Assignment.throttle`` and raises the isolation level with ``Fetcher.set_read_committed``.
    """

    def pre_rebalance_callback(self, consumer, revoked):
        # type: (GroupMember, Set[TP]) -> Any
        """Finish and commit the work on `revoked`, then call the application's callback."""
        raise NotImplementedError

    def post_rebalance_callback(self, consumer, old, new):
        # type: (GroupMember, Set[TP], Set[TP]) -> Any
        """Adopt the assignment `new`, then call the application's callback and return its result."""
        raise NotImplementedError

    def partitions_resumed(self):
        # type: () -> None
        """The application has called ``resume()``, which may release records from retry topics."""
        raise NotImplementedError

    def retry_topics(self, names):
        # type: (Set[str]) -> Set[str]
        """Return those of `names` that it reads as retry topics."""
        raise NotImplementedError
