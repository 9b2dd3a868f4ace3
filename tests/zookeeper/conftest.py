import uuid

import pytest


@pytest.fixture
def group():
    """Return a unique group name."""
    return "group-%s" % uuid.uuid4().hex
