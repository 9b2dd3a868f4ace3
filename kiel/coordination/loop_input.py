"""Which records of a consumer's ``consume_until_closed`` loops belong to a transaction.

A transaction within one call of a handler covers that call's input. Any other covers the loops' finished records. It
also covers a running ``batch=True`` call, whose handler may be waiting for a worker, if there is no other candidate.
"""

from kiel.exc import KielError, UsageError

if False:  # Python 2.7 has no typing module.
    from typing import Collection, List, Optional, Set  # noqa: F401

    from kiel.consuming.assignment import Assignment  # noqa: F401
    from kiel.consuming.consumer_interface import LoopBatch  # noqa: F401
    from kiel.consuming.delivered_offsets import TransactionOwner  # noqa: F401
    from kiel.consuming.handler_scope import HandlerCall  # noqa: F401


class LoopInput(object):
    """:param owner: the code that began the transaction, or None if that was kiel"""

    def __init__(self, assignment, owner):
        # type: (Assignment, Optional[TransactionOwner]) -> None
        self._assignment = assignment
        self._owner = owner

    @property
    def _call(self):
        # type: () -> Optional[HandlerCall]
        """The call that began the transaction, unless it has ended or belongs to another consumer."""
        call = None if self._owner is None else self._owner.call
        if call is None or call.has_ended or call.batch.assignment is not self._assignment:
            return None
        return call

    def _batches(self, topics):
        # type: (Collection[str]) -> List[LoopBatch]
        return [loop.batch for topic, loop in self._assignment.loops.items() if topic in topics]

    def foreign(self, topics):
        # type: (Collection[str]) -> Set[str]
        """Return those of `topics` that the transaction leaves to others."""
        loops = set(self._assignment.loops)
        call = self._call
        if call is None:
            consumed = set() if self._owner is None else self._assignment.uncommitted.owners.consumed_by(self._owner)
            return loops if consumed - loops else set()
        others = loops if None in call.scope.topics else set(topics).difference(call.scope.topics)
        return others - {call.batch.topic} if call.batch.is_running else others

    def check_unambiguous(self, group_name, topics):
        # type: (str, Collection[str]) -> None
        """Raise if the transaction would commit a running batch that may not be its input."""
        if self._call is not None:
            return
        candidates = {topic for topic in topics if self._assignment.has_unacked(topic)}
        batches = self._batches(candidates)
        candidates -= {each.topic for each in batches if not (each.is_running and each.is_one_call)}
        if len(candidates) > 1 and candidates.intersection(self._assignment.loops):
            raise UsageError(
                "group %s: cannot tell which of the running batches of %s belongs to the transaction; run it within "
                "one call of the handler, or pass transaction(consumer, topics=[...])"
                % (group_name, ", ".join(sorted(candidates)))
            )

    def acknowledge_finished(self, topics):
        # type: (Collection[str]) -> None
        """An abort must not redeliver the records that were finished before the transaction began."""
        for batch in self._batches(topics):
            batch.acknowledge_finished()

    def acknowledge(self, topics):
        # type: (Collection[str]) -> None
        """Acknowledge the transaction's input, so that it commits those offsets."""
        call = self._call
        if call is not None and not call.batch.is_running and not call.scope.topics:
            text = "the loop of topic %s stopped during this call of its handler, whose records will be redelivered"
            raise KielError(text % call.batch.topic)
        for batch in self._batches(topics):
            is_own = call is not None and call.batch is batch
            if is_own or batch.is_one_call:
                batch.acknowledge_running()
            else:
                batch.acknowledge_finished()
