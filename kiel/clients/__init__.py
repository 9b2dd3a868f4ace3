"""What users hold: the clients."""
import six

from kiel.clients.managed import ManagedConsumer
from kiel.clients.producer import Producer
from kiel.clients.single import SingleConsumer

if six.PY2:
    from kiel.clients.grouped import GroupedConsumer

__all__ = ["GroupedConsumer", "ManagedConsumer", "Producer", "SingleConsumer"]


def __getattr__(name):
    """Load GroupedConsumer, and with it kazoo, on first use (Python 3)."""
    if name not in ("GroupedConsumer", "grouped"):
        raise AttributeError("module %r has no attribute %r" % (__name__, name))
    import kiel.clients.grouped as grouped

    return grouped if name == "grouped" else grouped.GroupedConsumer
