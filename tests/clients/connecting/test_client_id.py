"""A native string with non-ASCII characters is a valid client id, also where it is a byte string."""

import pytest

from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.waiting import until


@pytest.mark.embedded
@on_loop()
def test_member_with_a_non_ascii_client_id_commits(cluster):
    name = "café"
    cluster.produce("events", 1)
    member = yield member_of(cluster, topics=["events"], client_id=name)
    assert member.name.startswith(name)
    yield until(lambda: member.consume("events"))
    member.acknowledge("events")
    yield member.commit_offsets()
    assert (yield member.committed("events")) == {0: 1}
    yield member.close()
