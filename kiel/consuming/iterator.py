"""``async for record in consumer.records(topic)``"""
from kiel.consuming.handover import Handover
from kiel.exc import ClosedError, KielError


class RecordIterator(object):
    """An asynchronous iterator (Python 3) over a topic's Records; it ends when the consumer is closed.

    Nothing is held here: a record is taken from the consumer when it is asked for, and asking for the next
    one acknowledges it.

    :param take_ready: gives a Future that has the next record already, or None where that takes waiting
    :param take_next: gives a Handover of a list with the next record, or an empty one
    """

    def __init__(self, take_ready, take_next):
        self._take_ready, self._take_next = take_ready, take_next

    def __aiter__(self):
        return self

    def __anext__(self):
        ready = self._take_ready()
        if ready is not None:
            return ready
        asked = Handover()
        self._ask(asked)
        return asked

    def _ask(self, asked):
        try:
            batch = self._take_next()
        except KielError as error:
            _fail(asked, error)
            return
        asked.give_back = asked.on_cancel = batch.withdraw
        batch.add_done_callback(lambda ended: ended.cancelled() or self._answer(asked, ended))

    def _answer(self, asked, batch):
        error = batch.exception()
        if asked.done():
            return
        if error is not None:
            _fail(asked, error)
        elif batch.result():
            asked.set_result(batch.result()[0])
        else:
            self._ask(asked)


def _fail(asked, error):
    if isinstance(error, ClosedError):
        error = StopAsyncIteration()  # noqa: F821 (on Python 3 alone)
    asked.set_exception(error)
