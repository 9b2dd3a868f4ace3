"""Validation of SingleConsumer's arguments."""

import pytest

from kiel import ConfigurationError, SingleConsumer


@pytest.mark.parametrize("numbers", [1, [], ["0"], [-1]])
def test_invalid_partitions_error_does_not_reveal_dict_keys(numbers):
    with pytest.raises(ConfigurationError, match="partitions") as raised:
        SingleConsumer(["localhost"], partitions={"misplaced secret": numbers})
    assert "secret" not in str(raised.value)
