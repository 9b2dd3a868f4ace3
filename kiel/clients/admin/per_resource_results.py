"""Per-resource results of admin calls: {resource: value or KielError}."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from kiel.exc import AdminError, BrokerError, ClosedError, KielError, as_admin_error
from kiel.protocol import errors
from kiel.protocol.structs import Struct
from kiel.type_aliases import TP

# Kafka quotes a config value that it rejects, and the value may be a misplaced password.
_REJECTED_VALUE = re.compile(r"(Invalid value) .*( for configuration)", re.DOTALL)

Results = dict[Any, Any]


def checked(results: Results, primary: KielError | None = None) -> Results:
    """Return `results` if none is a KielError. Otherwise raise AdminError.

    That error also has the class and attributes of the only result, or else of a ClosedError or `primary`.
    """
    error = first_error(results)
    if error is None:
        return results
    primary = error if len(results) == 1 else first_error(results, ClosedError) or primary
    raise AdminError(results) if primary is None else as_admin_error(primary, results)


def successes(results: Mapping[Any, Any]) -> Results:
    return {resource: each for resource, each in results.items() if not isinstance(each, KielError)}


def failures(results: Mapping[Any, Any]) -> Results:
    return {resource: each for resource, each in results.items() if isinstance(each, KielError)}


def first_error(results: Mapping[Any, Any], kind: type[KielError] = KielError) -> KielError | None:
    return next((each for each in results.values() if isinstance(each, kind)), None)


def first_partition_error(results: Mapping[Any, Any]) -> KielError | None:
    """Return the first error of a partition, as opposed to a whole topic."""
    return first_error({resource: each for resource, each in results.items() if isinstance(resource, tuple)})


def is_error(result: object, *names: str) -> bool:
    """Whether `result` is a BrokerError with one of Kafka's error `names`."""
    return isinstance(result, BrokerError) and result.name in names


def error_of(reported: Struct, about: object) -> BrokerError | None:
    """Return the BrokerError in a response or one of its structs, or None on success."""
    if not reported.error_code:
        return None
    text = getattr(reported, "error_message", None)
    error: BrokerError = errors.exception(
        reported.error_code, about=about, text=text and _REJECTED_VALUE.sub(r"\1\2", text)
    )
    return error


def partition_errors(topics: Iterable[Struct], prefix: str = "") -> dict[TP, BrokerError | None]:
    """Return the outcome for each partition of a response's topics. `prefix` precedes its name in an error."""
    return {
        (topic.name, each.partition_index): error_of(each, "%s%s[%d]" % (prefix, topic.name, each.partition_index))
        for topic in topics
        for each in topic.partitions
    }


def by_topic(results: Mapping[TP, Any]) -> dict[str, dict[int, Any]]:
    """Convert {(topic, partition): result} to a sorted {topic: {partition: result}}."""
    found: dict[str, dict[int, Any]] = {}
    for (topic, partition), result in sorted(results.items(), key=lambda item: item[0]):
        found.setdefault(topic, {})[partition] = result
    return found
