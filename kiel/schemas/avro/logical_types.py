"""Converts Avro's logical types. fastavro would round decimals, and fail for values that Python cannot hold."""

import contextlib
import datetime
import decimal
import math
import struct
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

_EPOCH = datetime.datetime(1970, 1, 1)
_UTC_EPOCH = _EPOCH.replace(tzinfo=datetime.UTC)
_MICROSECOND = datetime.timedelta(microseconds=1)
_MICROSECONDS_PER_DAY = 86400 * 10**6
_EXACT = decimal.Context(prec=decimal.MAX_PREC, Emax=decimal.MAX_EMAX, Emin=decimal.MIN_EMIN)
_DURATION = struct.Struct("<III")  # months, days, milliseconds


class LogicalType(NamedTuple):
    """``read`` returns a ``python`` object, or its argument if that class cannot hold the value. ``write`` reverses it.

    Unless ``is_automatic``, a value is converted only for a model that declares the class.
    """

    name: str
    python: Any
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]
    is_automatic: bool = True

    def parse(self, text: str) -> Any:
        """Convert ISO 8601 or the digits of a decimal. The text is returned unchanged for any other type."""
        if self.python is decimal.Decimal:
            try:
                return decimal.Decimal(text)
            except decimal.InvalidOperation:
                raise ValueError("expected a decimal number") from None
        is_time = self.is_automatic and hasattr(self.python, "fromisoformat")
        return self.python.fromisoformat(text.replace("Z", "+00:00")) if is_time else text


def _timestamp(name: str, per_second: int) -> LogicalType:
    epoch = _EPOCH if name.startswith("local") else _UTC_EPOCH
    unit = datetime.timedelta(seconds=1) // per_second

    def read(number: int) -> datetime.datetime | int:
        try:
            return epoch + unit * number
        except OverflowError:
            return number

    def read_nanoseconds(number: int) -> datetime.datetime | int:
        return number if number % 1000 else epoch + _MICROSECOND * (number // 1000)

    def write(value: datetime.datetime) -> int:
        # A naive datetime means UTC, and a local timestamp is the wall-clock time.
        if epoch is _EPOCH or value.utcoffset() is None:
            value = value.replace(tzinfo=epoch.tzinfo)
        # A pandas Timestamp has nanoseconds.
        return ((value - epoch) // _MICROSECOND * 1000 + getattr(value, "nanosecond", 0)) * per_second // 10**9

    return LogicalType(name, datetime.datetime, read if unit else read_nanoseconds, write, bool(unit))


def _time(name: str, microseconds: int) -> LogicalType:
    def read(number: int) -> datetime.time | int:
        total = number * microseconds
        return (_EPOCH + _MICROSECOND * total).time() if 0 <= total < _MICROSECONDS_PER_DAY else number

    def write(value: datetime.time) -> int:
        return (((value.hour * 60 + value.minute) * 60 + value.second) * 10**6 + value.microsecond) // microseconds

    return LogicalType(name, datetime.time, read, write)


_EPOCH_DAY = _EPOCH.toordinal()
_LAST_DAY = datetime.date.max.toordinal()


def _read_date(days: int) -> datetime.date | int:
    return datetime.date.fromordinal(days + _EPOCH_DAY) if 1 <= days + _EPOCH_DAY <= _LAST_DAY else days


def _read_uuid(text: str) -> uuid.UUID | str:
    try:
        return uuid.UUID(text)
    except ValueError:
        return text


def _read_duration(data: bytes) -> datetime.timedelta | bytes:
    """A timedelta has no months, and does not keep days apart from milliseconds."""
    months, days, milliseconds = _DURATION.unpack(data)
    if months or days > datetime.timedelta.max.days or milliseconds * 1000 >= _MICROSECONDS_PER_DAY:
        return data
    return datetime.timedelta(days, milliseconds=milliseconds)


def _write_duration(value: datetime.timedelta) -> bytes:
    if value.days < 0:
        raise ValueError("a duration cannot be negative")
    return _DURATION.pack(0, value.days, value.seconds * 1000 + value.microseconds // 1000)


def _decimal(precision: object, scale: object, size: int | None) -> LogicalType | None:
    if type(precision) is not int or type(scale) is not int or not 0 <= scale <= precision or not 0 < precision < 2**31:
        return None
    if size is not None and precision > (8 * size - 1) * math.log10(2):
        return None
    context = decimal.Context(precision, None, decimal.MIN_EMIN, decimal.MAX_EMAX, traps=[decimal.Inexact])
    step = decimal.Decimal(1).scaleb(-scale, _EXACT)

    def read(data: bytes) -> decimal.Decimal | bytes:
        return _EXACT.multiply(int.from_bytes(data, "big", signed=True), step) if data else data

    def write(value: decimal.Decimal) -> bytes:
        # Too many digits result in NaN, and lost ones raise Inexact.
        with contextlib.suppress(ArithmeticError):
            fitted = context.quantize(value, step)
            if fitted.is_finite():
                number = int(fitted.scaleb(scale, _EXACT))
                return number.to_bytes(size or (number.bit_length() + 8) // 8, "big", signed=True)
        raise ValueError(f"expected a decimal with precision {precision} and scale {scale}")

    return LogicalType("decimal", decimal.Decimal, read, write)


_TIMESTAMPS = [
    _timestamp(f"{start}timestamp-{unit}", per_second)
    for start in ("", "local-")
    for unit, per_second in (("millis", 10**3), ("micros", 10**6), ("nanos", 10**9))
]
# By (underlying type, or the size of a fixed; name)
_TYPES: dict[tuple[object, str], LogicalType] = {
    (underlying, each.name): each
    for underlying, each in [
        *[("long", timestamp) for timestamp in _TIMESTAMPS],
        ("int", LogicalType("date", datetime.date, _read_date, lambda value: value.toordinal() - _EPOCH_DAY)),
        ("int", _time("time-millis", 1000)),
        ("long", _time("time-micros", 1)),
        ("string", LogicalType("uuid", uuid.UUID, _read_uuid, str)),
        (16, LogicalType("uuid", uuid.UUID, lambda data: uuid.UUID(bytes=data), lambda value: value.bytes, False)),
        (12, LogicalType("duration", datetime.timedelta, _read_duration, _write_duration)),
    ]
}


def of(kind: str, definition: dict[str, Any]) -> LogicalType | None:
    """Return a type's logical type. An unknown or invalid one is ignored, as the Avro specification requires."""
    name = definition.get("logicalType")
    size = definition["size"] if kind == "fixed" else None
    if name == "decimal" and kind in ("bytes", "fixed"):
        return _decimal(definition.get("precision"), definition.get("scale", 0), size)
    return _TYPES.get((kind if size is None else size, name)) if isinstance(name, str) else None
