"""kiel: the Kafka client for Tornado applications."""

__version__ = "0.10.0"

import importlib  # noqa: E402

import six  # noqa: E402

from kiel.clients.grouped import GroupedConsumer  # noqa: E402
from kiel.clients.managed import ManagedConsumer  # noqa: E402
from kiel.clients.producer import Producer  # noqa: E402
from kiel.clients.record import Record, RecordMetadata  # noqa: E402
from kiel.clients.single import SingleConsumer  # noqa: E402
from kiel.clients.transaction import Transaction  # noqa: E402
from kiel.exc import *  # noqa: E402, F401, F403
from kiel.exc import __all__ as _errors  # noqa: E402
from kiel.groups import *  # noqa: E402, F401, F403
from kiel.groups import __all__ as _protocols  # noqa: E402
from kiel.zookeeper import PartitionAllocator, naive_allocator, steady_allocator  # noqa: E402

if six.PY2:
    from kiel.clients.python3 import Acl, Admin, Message, ProcessingEvent, run_until_stopped  # noqa: F401

# What few programs use, and takes long to import
_WHEN_ASKED_FOR = {
    "Acl": "kiel.clients.admin", "Admin": "kiel.clients.admin", "Message": "kiel.processing.messages",
    "ProcessingEvent": "kiel.processing.events", "run_until_stopped": "kiel.web.stopping",
}  # fmt: skip

__all__ = ["Acl", "Admin", "GroupedConsumer", "ManagedConsumer", "Message", "PartitionAllocator", "ProcessingEvent"]
__all__ += ["Producer", "Record", "RecordMetadata", "SingleConsumer", "Transaction", "naive_allocator"]
__all__ += ["run_until_stopped", "steady_allocator"] + _protocols + _errors


def __getattr__(name):
    """(Python 3 asks for what isn't there yet.)"""
    if name not in _WHEN_ASKED_FOR:
        raise AttributeError("module %r has no attribute %r" % (__name__, name))
    found = globals()[name] = getattr(importlib.import_module(_WHEN_ASKED_FOR[name]), name)
    return found


def __dir__():
    return sorted(set(globals()).union(_WHEN_ASKED_FOR))
