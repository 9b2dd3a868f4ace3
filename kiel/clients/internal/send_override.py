"""Refuses a Producer subclass whose ``send()`` takes a record, as that of aiokafka and kafka-python does.

kiel would call it with its own protocol requests, and no record would ever be sent.
"""

import annotationlib
import inspect
from typing import Any

from kiel.exc import UsageError
from kiel.runtime.overrides import is_defined_by_subclass


def check(producer_class: Any) -> None:
    """Raise UsageError if the class overrides ``send()`` with one that takes a topic."""
    if is_defined_by_subclass(producer_class, "send") and _takes_record(producer_class.send):
        raise UsageError(
            f"{producer_class.__name__}.send() takes a record, but kiel dispatches all of its protocol requests "
            "through send({broker_id: request}); rename the method, and have it call produce(topic, message, key)"
        )


def _takes_record(send: Any) -> bool:
    if not inspect.isfunction(send):  # for example, a mock
        return False
    # An annotation may name a type that is imported only for type checkers.
    signature = inspect.signature(send, annotation_format=annotationlib.Format.STRING)
    try:
        signature.bind("self", {})
    except TypeError:
        return True
    return any(name in signature.parameters for name in ("topic", "value"))
