"""Validation of SingleConsumer's arguments."""

import pytest

from kiel import ConfigurationError, SingleConsumer


@pytest.mark.parametrize("numbers", [1, [], ["0"], [-1]])
def test_rejected_partitions_do_not_reveal_keys(numbers):
    with pytest.raises(ConfigurationError, match="partitions") as raised:
        SingleConsumer(["localhost"], partitions={"misplaced secret": numbers})
    assert "secret" not in str(raised.value)
