"""Kafka lists a streams group (KIP-1071), but DescribeGroups reports it as unknown."""

import pytest

from kiel.protocol.list_groups import ListedGroup, ListGroupsResponse
from kiel.testing.apis import groups

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def streams_group(monkeypatch):
    listed = ListedGroup(group_id="counts", protocol_type="streams", group_state="Empty", group_type="Streams")
    monkeypatch.setattr(groups.list_groups, "ListGroupsResponse", lambda **_: ListGroupsResponse(groups=[listed]))


def test_describe_says_that_it_is_a_streams_group(kiel_cluster, kiel_cli):
    status, _, errors = kiel_cli(kiel_cluster, "groups", "describe", "counts")
    assert status == 1 and "group counts is a streams group" in errors and "--zookeeper" not in errors


def test_unknown_group_beside_it_keeps_its_error_and_hint(kiel_cluster, kiel_cli):
    status, _, errors = kiel_cli(kiel_cluster, "groups", "describe", "counts", "billing")
    assert status == 1 and "group counts is a streams group" in errors
    assert "billing" in errors and "--zookeeper" in errors


def test_list_does_not_take_an_empty_streams_group_for_a_zookeeper_group(kiel_cluster, kiel_cli):
    status, output, errors = kiel_cli(kiel_cluster, "groups", "list")
    assert status == 0 and "streams" in output and "--zookeeper" not in errors
