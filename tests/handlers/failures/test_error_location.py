"""The log names the application's line, even if kiel's own code has raised or waits."""

import traceback

import pytest

from kiel import ConfigurationError, settings
from kiel.handlers.failures import events


def test_location_skips_frames_of_other_kiel_packages() -> None:
    with pytest.raises(ConfigurationError) as raised:
        settings.number("timeout_ms", "soon")
    assert events.location(traceback.walk_tb(raised.tb), "%s").startswith("test_error_location.py:")
