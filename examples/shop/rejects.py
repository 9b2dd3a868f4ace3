"""Recognizes invalid orders, and keeps them in the topic "rejects"."""

import json
import logging

import six

log = logging.getLogger("shop")


def is_valid(order):
    if not isinstance(order, dict):
        return False
    return all(isinstance(order.get(name), six.text_type) for name in ("id", "item"))


class Rejects(object):
    """Each method returns a Future, which fails unless Kafka stores the record."""

    def __init__(self, producer):
        self.producer = producer

    def add_invalid(self, order):
        log.warning("sending an order without a valid id and item to rejects")
        return self.producer.produce("rejects", json.dumps(order).encode("ascii"))

    def add_undecodable(self, record, error):
        log.warning("sending an undecodable order to rejects: %s", error)
        return self.producer.produce("rejects", record.value, key=record.key)
