"""Settings for tests of Admin against scripted brokers."""

from tests.support.clients import SCRIPTED as FOR_CONSUMERS

SCRIPTED = {name: value for name, value in FOR_CONSUMERS.items() if name != "max_wait_time"}
SCRIPTED["api_timeout_ms"] = 30000
