"""A client's repr names its brokers, group and state, and no secret."""

import re

import pytest

import kiel
from kiel import sasl
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD


def without_address(client):
    return re.sub(r" at 0x[0-9a-f]+", "", repr(client))


CASES = [
    (kiel.Producer, [], "<Producer: a:1 and 1 more, not connected>"),
    (kiel.SingleConsumer, [], "<SingleConsumer: a:1 and 1 more, not connected>"),
    (kiel.ManagedConsumer, ["g", ["t"]], "<ManagedConsumer: group 'g', a:1 and 1 more, not connected>"),
    (kiel.GroupedConsumer, ["g", "z"], "<GroupedConsumer: group 'g', a:1 and 1 more, not connected>"),
]
CASES += [
    (kiel.Admin, [], "<Admin: a:1 and 1 more, not connected>"),
    (kiel.ShareConsumer, ["g", ["t"]], "<ShareConsumer: group 'g', a:1 and 1 more, not connected>"),
    (kiel.Table, ["t"], "<Table: topic 't', a:1 and 1 more, not connected>"),
    (kiel.BlockingProducer, [], "<BlockingProducer: a:1 and 1 more, open>"),
]


@pytest.mark.parametrize("kind, arguments, expected", CASES, ids=[each[0].__name__ for each in CASES])
def test_repr_is_short_and_omits_secrets(kind, arguments, expected):
    secrets = {"sasl": sasl.Scram("ann", PASSWORD), "proxy": "socks5://ann:%s@127.0.0.1:1" % PASSWORD}
    assert without_address(kind("a:1,b:2", *arguments, **secrets)).replace("u'", "'") == expected


@on_loop()
def test_repr_follows_state(kiel_cluster):
    producer = kiel.Producer(kiel_cluster.brokers[0])
    yield producer.connect()
    assert without_address(producer) == "<Producer: %s, connected>" % kiel_cluster.brokers[0]
    closing = producer.close()
    assert repr(producer).endswith(", closing>")
    yield closing
    assert repr(producer).endswith(", closed>")


def test_repr_is_unique_and_works_before_constructor():
    clients = [kiel.Producer("a"), kiel.Producer("a"), kiel.Producer.__new__(kiel.Producer)]
    assert len(set(map(repr, clients))) == 3
