"""The records of the service scenarios: an order of about 300 bytes as JSON, with a key and two headers."""

from typing import Any

CUSTOMERS = 5000
HEADERS = [("traceparent", b"00-%s-%s-01" % (b"4bf92f35" * 4, b"00f067aa" * 2)), ("event-type", b"order.placed")]


def order(number: int) -> tuple[bytes, dict[str, Any]]:
    """Return an order's (key, value)."""
    customer = "customer-%04d" % (number * 7919 % CUSTOMERS)
    items = [{"sku": "SKU-%05d" % (number * 31 % 9973 + at), "quantity": at + 1, "price": 12.5 + at} for at in range(3)]
    value = {
        "id": 1000000 + number,
        "customer": customer,
        "placed_at": 1766000000000 + 137 * number,
        "currency": "EUR",
        "express": number % 4 == 0,
        "items": items,
        "address": "%d Harbour Road, Kiel" % (number % 200 + 1),
    }
    return customer.encode("ascii"), value


def orders(count: int, first: int = 0) -> list[tuple[bytes, dict[str, Any]]]:
    return [order(number) for number in range(first, first + count)]
