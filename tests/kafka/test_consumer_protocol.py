"""Runs the group tests that apply to both protocols with the consumer protocol (KIP-848)."""

import pytest

from tests.kafka.test_managed import (  # noqa: F401
    test_a_callback_that_fails,
    test_a_topic_that_is_made_later,
    test_auto_offset_reset,
    test_commit_offsets,
    test_members_share_and_take_over,
    test_one_member_goes_on_where_it_stopped,
    test_topics_by_pattern_and_new_partitions,
    test_two_topics_in_two_coroutines,
    test_what_was_not_acknowledged_comes_again,
)
from tests.kafka.test_managed_topics import (  # noqa: F401
    test_a_topic_is_deleted_and_made_again,
    test_partitions_are_added_while_two_members_consume,
)
from tests.kafka.transactional_processing import check_exactly_once_despite_oversized_output
from tests.support import clients, needs
from tests.support.kafka import KafkaServers

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def kafka():
    """A separate broker, because the tests use fixed topic and group names."""
    needs.kafka()
    with KafkaServers(config={"group.consumer.session.timeout.ms": 6000}) as servers:
        yield servers


@pytest.fixture(autouse=True)
def consumer_protocol(monkeypatch, caplog):
    # "auto" also accepts the tests that name a built-in assignor.
    monkeypatch.setitem(clients.GROUP_OPTIONS, "group_protocol", "auto")
    yield
    log = "\n".join(record.getMessage() for record in caplog.get_records("call"))
    assert "using the consumer group protocol" in log and "using the classic" not in log


def test_exactly_once_despite_oversized_output(kafka, logbook):
    check_exactly_once_despite_oversized_output(kafka, logbook)
