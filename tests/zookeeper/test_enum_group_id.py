"""A (str, Enum) group id keeps the znode that kiel 0.10 gave it."""

import enum

import pytest

import kiel


class Groups(str, enum.Enum):
    BILLING = "billing"


@pytest.mark.parametrize("group, znode", [(Groups.BILLING, "Groups.BILLING"), (Groups.BILLING.value, "billing")])
def test_only_an_enum_group_id_has_another_znode_and_a_warning(logbook, group, znode):
    consumer = kiel.GroupedConsumer("127.0.0.1:1", group, "127.0.0.1:1")
    assert consumer.allocator._root == "/kiel/groups/" + znode
    if znode != "billing":
        logbook.expect("Stop all members of the group, then pass Groups.BILLING.value")
