"""Validates and normalizes the arguments of admin calls."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.type_aliases import TP

# One topic name, several names or {topic: [partitions]}.
type Selection = str | Iterable[str] | Mapping[str, Iterable[int]]

MAX_INT32 = 2**31 - 1


def texts(what: str, given: Any) -> list[str]:
    """Return one name or several as a list without duplicates."""
    names = given if isinstance(given, Iterable) and not isinstance(given, (str, bytes)) else [given]
    return list(dict.fromkeys(settings.plain_string(settings.text(what, name)) for name in names))


def state_names(given: Any, known: Sequence[str]) -> list[str]:
    """Return None, one state or several as a list in Kafka's spelling. Letter case and separators do not matter."""
    spellings = {state.lower(): state for state in known}
    names = [name.lower().replace("_", "").replace("-", "") for name in texts("states", given or ())]
    return [settings.one_of("states", spellings.get(name, name), known) for name in names]


def check_mapping(what: str, given: object, form: str, value_type: type = object) -> None:
    """Raise a ConfigurationError that shows `form`, unless `given` is a mapping with values of this type."""
    if not isinstance(given, Mapping) or not all(isinstance(each, value_type) for each in given.values()):
        raise ConfigurationError("%s must have the form %s" % (what, form))


def partition_list(what: str, given: Any) -> list[TP]:
    """Convert {topic: [partitions]} to [(topic, partition)]."""
    check_mapping(what, given, "{topic: [partitions]}", Iterable)
    return [
        (topic, settings.whole("a partition", number, -MAX_INT32, MAX_INT32))
        for topic in texts("a topic", given)
        for number in given[topic]
    ]


def partition_values(what: str, given: Any) -> dict[TP, Any]:
    """Convert {topic: {partition: value}} to {(topic, partition): value}."""
    check_mapping(what, given, "{topic: {partition: value}}", Mapping)
    return {(topic, number): given[topic][number] for topic, number in partition_list(what, given)}


def broker_ids(what: str, given: object) -> list[int]:
    """Return a partition's replicas as a list."""
    if not isinstance(given, Iterable):
        raise ConfigurationError("%s must have a list of broker ids for each partition, such as [1, 2]" % what)
    return [settings.whole("a broker id", each, 0, MAX_INT32) for each in given]


def config_text(value: object) -> str | None:
    """Format a config value for Kafka: lower-case booleans and comma-separated lists. None selects the default."""
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (list, tuple)):
        return ",".join(str(each) for each in value)
    return str(value)
