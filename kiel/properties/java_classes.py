"""Reads the properties that name Java classes: assignors, serializers and deserializers."""

from collections.abc import Collection

lazy from kiel.properties.property_file import Properties

STRATEGY = "partition.assignment.strategy"

# {Java class: the assignor's name in JoinGroup, which librdkafka's property uses}
_ASSIGNORS = {
    "org.apache.kafka.clients.consumer.CooperativeStickyAssignor": "cooperative-sticky",
    "org.apache.kafka.clients.consumer.RangeAssignor": "range",
    "org.apache.kafka.clients.consumer.RoundRobinAssignor": "roundrobin",
    "org.apache.kafka.clients.consumer.StickyAssignor": "sticky",
}

# {setting: property}
_SERDES = {
    "deserializer": "value.deserializer",
    "key_deserializer": "key.deserializer",
    "key_serializer": "key.serializer",
    "serializer": "value.serializer",
}
_STRING_SERDES = (
    "org.apache.kafka.common.serialization.StringDeserializer",
    "org.apache.kafka.common.serialization.StringSerializer",
)


def take_assignors(source: Properties) -> list[str] | None:
    """Return the names of the built-in assignors in the file. The property stays unused if it also lists others."""
    listed = source.unused.get(STRATEGY, "").replace(",", " ").split()
    names = [_ASSIGNORS.get(each, each) for each in listed]
    built_in = [name for name in names if name in _ASSIGNORS.values()]
    if built_in == names:
        source.take(STRATEGY)
    return built_in or None


def take_overridden(source: Properties, overrides: Collection[str]) -> None:
    """Mark the properties that the application's arguments replace as used."""
    source.take(*[name for setting, name in _SERDES.items() if setting in overrides])
    if "membership_protocol" in overrides:
        source.take(STRATEGY)


def advice(source: Properties, accepted: Collection[str]) -> list[str]:
    """Return sentences that name the arguments for unused properties. `accepted` are the client's settings.

    kiel does not apply a serializer class, because that would change the values of a program that relies on JSON.
    """
    sentences = []
    arguments = [
        "%s=str" % setting
        for setting, name in sorted(_SERDES.items())
        if setting in accepted and source.unused.get(name) in _STRING_SERDES
    ]
    if arguments:
        sentences.append("For Java's string format, pass %s to load()" % ", ".join(arguments))
    if STRATEGY in source.unused:
        sentences.append("kiel applies only built-in assignors; pass a custom one to load() as membership_protocol")
    return sentences
