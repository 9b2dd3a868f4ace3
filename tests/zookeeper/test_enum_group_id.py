"""A (str, Enum) group id formats as its name, under which earlier releases stored the group's znodes."""

import enum

import pytest

import kiel


class Groups(str, enum.Enum):
    BILLING = "billing"


def test_enum_group_id_is_refused_with_its_stored_znode():
    with pytest.raises(kiel.ConfigurationError, match="znode Groups.BILLING. Stop all members.*Groups.BILLING.value"):
        kiel.GroupedConsumer("127.0.0.1:1", Groups.BILLING, "127.0.0.1:1")


@pytest.mark.parametrize("group", [Groups.BILLING.value, enum.StrEnum("Groups", ["BILLING"]).BILLING])
def test_group_id_that_formats_as_its_value_is_accepted(group):
    assert kiel.GroupedConsumer("127.0.0.1:1", group, "127.0.0.1:1").allocator._root == "/kiel/groups/billing"
