"""The errors of calls that no broker answers."""

import re

import pytest

import kiel
from kiel.runtime import clock
from tests.support.clients import member_of
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Never

CALLS = {
    "offset_commit": lambda consumer: consumer.commit_offsets(offsets={"t": {0: 1}}),
    "offset_fetch": lambda consumer: consumer.committed("t"),
    "offset": lambda consumer: consumer.offsets_for_times({"t": {0: 1}}),
    "metadata": lambda consumer: consumer.end_offsets("t"),
}


@pytest.mark.parametrize("api", sorted(CALLS))
@on_loop(60)
def test_error_states_the_elapsed_time_and_the_remedy(api, logbook):
    with scripted_group(1) as kafka:
        consumer = yield member_of(kafka, api_timeout_ms=500, request_timeout_ms=2000)
        yield consumer.wait_until_ready()
        kafka.brokers[0].on(api, Never())
        began = clock.now()
        with pytest.raises(kiel.DeadlineError, match="lower request_timeout_ms") as caught:
            yield CALLS[api](consumer)
        stated_ms = int(re.search(r"after (\d+) ms", str(caught.value)).group(1))
        assert stated_ms >= 2000
        assert stated_ms == pytest.approx(1000 * (clock.now() - began), abs=50)
        kafka.brokers[0].on(api, None)
        yield consumer.close()
    logbook.allow("no broker could be reached")


def test_subclass_can_raise_no_brokers_error_without_arguments():
    with pytest.raises(kiel.NoBrokersError, match="no broker could be reached"):
        raise kiel.NoBrokersError
