"""What stands in on Python 2.7 for what is written for Python 3."""
from kiel.exc import UsageError


class _Python3(object):
    def __init__(self, *_, **__):
        raise UsageError("kiel.%s requires Python 3.8 or later" % type(self).__name__)


class Acl(_Python3):
    """See kiel.clients.admin."""


class Admin(_Python3):
    """See kiel.clients.admin."""


class Message(_Python3):
    """See kiel.processing.output_records."""


class ProcessingEvent(_Python3):
    """See kiel.processing.events."""


class Attempt(_Python3):
    """See kiel.processing.current_attempt."""


class current_attempt(_Python3):  # noqa: N801
    """See kiel.processing.current_attempt."""


class ShareConsumer(_Python3):
    """See kiel.clients.share."""


class ShareRecord(_Python3):
    """See kiel.share.record_decoder."""


class Table(_Python3):
    """See kiel.clients.table."""


class BlockingProducer(_Python3):
    """See kiel.clients.blocking."""
