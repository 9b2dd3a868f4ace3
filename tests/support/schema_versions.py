"""Two versions of a schema, of which the newer adds an enum symbol."""

from tests.support.schemas import record

PAID = {"status": "PAID"}
REFUNDED = {"status": "REFUNDED"}


def order(*symbols, **more):
    return record("Order", status={"type": "enum", "name": "Status", "symbols": list(symbols)}, **more)


OLD = order("PAID")
NEW = order("PAID", "REFUNDED")
