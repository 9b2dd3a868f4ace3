"""The start position is committed immediately."""

import pytest

from tests.support.clients import member_of
from tests.support.group_scripts import committed, scripted_group
from tests.support.loop import on_loop
from tests.support.waiting import until


@pytest.mark.parametrize("policy, starts", [("earliest", {0: 0, 1: 0}), ("latest", {0: 3, 1: 2})])
@on_loop()
def test_start_position_does_not_wait_for_the_commit_interval(policy, starts):
    with scripted_group(brokers=1) as cluster:
        options = dict(auto_offset_reset=policy, auto_commit_interval_ms=3600000, metadata_max_age_ms=1000)
        consumer = yield member_of(cluster, **options)
        yield until(lambda: committed(cluster) == starts)
        cluster.topics["t"][2] = 1
        yield until(lambda: committed(cluster).get(2) == 0)
        yield consumer.close()
