"""Maps advertised broker addresses to reachable ones, for tunnels and port-forwards."""

from collections.abc import Callable
from typing import Any

from kiel import settings
from kiel.exc import BrokerConnectionError, ConfigurationError
from kiel.runtime import awaitable_results, callback_errors

type AddressMap = Callable[[str], str | None] | None


def parse(name: str, value: Any) -> AddressMap:
    """Validate the setting `name`. Return None, or a function from "host:port" to "host:port" or None."""
    if value is None or callable(value):
        function: AddressMap = value
        return function
    if not hasattr(value, "items"):
        raise ConfigurationError(
            '%s must be {"host:port": "host:port"} or a function, not %s' % (name, settings.describe(value))
        )
    targets = {
        settings.address_text(*_address(name, advertised)).lower(): settings.address_text(*_address(name, reachable))
        for advertised, reachable in value.items()
    }
    return lambda address: targets.get(address.lower())


def target(address_map: AddressMap, host: str, port: int) -> tuple[str, int]:
    """Return the (host, port) to connect to for a broker's address."""
    if address_map is None:
        return host, port
    address = settings.address_text(host, port)
    try:
        mapped = awaitable_results.refuse_awaitable("address_map", address_map(address))
        return (host, port) if mapped is None else _address("the result of address_map", mapped)
    except callback_errors.ANY as error:
        reason = "address_map failed: %s: %s" % (type(error).__name__, error)
        raise BrokerConnectionError(address, "resolve", reason, permanent=isinstance(error, ConfigurationError))


def _address(name: str, text: Any) -> tuple[str, int]:
    found = settings.addresses(name, settings.text(name, text))
    if len(found) > 1:
        raise ConfigurationError('%s: expected one "host:port", not a list' % name)
    host, port = found[0]
    return host, port
