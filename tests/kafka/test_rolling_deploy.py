"""A rolling deploy of a consumer group. benchmarks/suites/rolling_deploy.py measures its stalls."""

import asyncio

import pytest

import kiel
from tests.support.rolling_deploy import PARTITIONS, RollingDeploy


@pytest.mark.parametrize("members", [pytest.param(2, marks=pytest.mark.slow), pytest.param(10, marks=pytest.mark.soak)])
@pytest.mark.parametrize("assignor", [kiel.RangeProtocol, kiel.CooperativeStickyProtocol], ids=["eager", "cooperative"])
def test_replacing_every_member_delivers_each_record_once(kafka, assignor, members):
    topic = "deployed-%s-%d" % (assignor.__name__, members)
    kafka.create_topic(topic, partitions=PARTITIONS)
    deploy = RollingDeploy(kafka.bootstrap, topic, assignor)
    asyncio.run(deploy.run(members, replacements=members))
    assert sorted(index for index, _ in deploy.handled) == list(range(len(deploy.sent)))
