"""What an application hands over with a call about its group's offsets, checked before anything is sent."""
from collections.abc import Mapping

from kiel import settings
from kiel.exc import ConfigurationError

MOST_PARTITION = 2 ** 31 - 1


def tps(offsets):
    """{(topic, partition): offset} of `offsets`, {topic: {partition: offset}}."""
    found = {}
    for topic, partitions in _pairs("offsets", offsets):
        topic = settings.check_topic(topic)
        for partition, offset in _pairs("offsets[%r]" % topic, partitions):
            _check_partition(topic, partition)
            found[topic, partition] = settings.offset("the offset for %s[%d]" % (topic, partition), offset)
    return found


def partitions(topic, given):
    """The set of some partitions of a topic."""
    try:
        found = set(given)
    except TypeError:
        raise ConfigurationError("partitions must be a list of partition numbers, not %r" % (given,))
    for partition in found:
        _check_partition(topic, partition)
    return found


def metadata(given):
    """Return the application's commit metadata. Raise ConfigurationError if no request can carry it."""
    settings.text("metadata", given)
    return given


def _pairs(name, given):
    if not isinstance(given, Mapping):
        raise ConfigurationError("%s must be a dict ({topic: {partition: offset}}), not %r" % (name, given))
    return given.items()


def _check_partition(topic, partition):
    settings.whole("a partition of %s" % topic, partition, 0, MOST_PARTITION)
