"""The program's own value wins over a properties file, and over the default of a newer setting."""

import pytest
import six

import kiel

FILE = "bootstrap.servers=a:1\nmax.poll.records=500\n"

CASES = [
    (kiel.SingleConsumer, (), "max_poll_records", 5),
    (kiel.ManagedConsumer, ("g",), "max_poll_records", 5),
    (kiel.GroupedConsumer, ("g", "localhost"), "max_poll_records", 5),
    (kiel.GroupedConsumer, ("g", "localhost"), "max_poll_interval_ms", 9000),
    (kiel.Producer, (), "allow_auto_create_topics", False),
]
if six.PY3:
    CASES.append((kiel.ShareConsumer, ("g",), "max_poll_records", 5))


class SmallBatches(kiel.SingleConsumer):
    max_poll_records = 5


@pytest.mark.parametrize("kind, arguments, name, value", CASES)
def test_default_keeps_the_attribute_of_a_subclass(kind, arguments, name, value):
    def assign_first(self, *arguments):
        setattr(self, name, value)
        kind.__init__(self, *arguments)

    for namespace in {name: value}, {name: property(lambda _: value)}, {"__init__": assign_first}:
        subclass = type("Subclass", (kind,), namespace)
        assert getattr(subclass("localhost", *arguments), name) == value


def test_class_attribute_wins_over_the_file_but_not_over_an_argument(load):
    assert SmallBatches(**load(FILE, SmallBatches)).max_poll_records == 5
    assert SmallBatches(**load(FILE, SmallBatches, max_poll_records=7)).max_poll_records == 7


@pytest.mark.skipif(six.PY2, reason="ShareConsumer requires Python 3")
def test_max_records_overrides_the_file(load):
    assert load(FILE, kiel.ShareConsumer, max_records=900) == {"brokers": "a:1", "max_records": 900}


def test_consumer_property_for_topic_creation_does_not_apply_to_a_producer(load, logbook):
    assert load(FILE + "allow.auto.create.topics=false", kiel.Producer) == {"brokers": "a:1"}
    logbook.expect("allow.auto.create.topics")
