"""Compiles declared messages into readers and writers: closures, made once a (class, version) and kept.

Neighbouring fields of fixed size are read and written in one go. `kind` is a type of
:mod:`kiel.protocol.primitives` or a Struct class; `compact` is whether the version is flexible (KIP-482),
which decides on the form of lengths and on whether structs end with tagged fields.
"""
import collections
import operator
import struct

from kiel.exc import ProtocolError
from kiel.protocol.primitives import (
    Array,
    Fixed,
    cut_off,
    length_packer,
    length_reader,
    mistyped,
    read_uvarint,
    uvarint,
)

Plan = collections.namedtuple("Plan", ("read", "write"))


def compile_plan(cls, version, compact):
    """The reader and the writer of a Struct class at one version."""
    return Plan(_struct_reader(cls, version, compact), _struct_writer(cls, version, compact))


def _is_struct(kind):
    return hasattr(kind, "parts")


def _least(kind, version, compact):
    """The smallest number of bytes that a value takes: it bounds the count of an array before it is read."""
    if not _is_struct(kind):
        return kind.least(compact)
    fields = [field for field in kind.parts if field.in_body(version)]
    least = sum(
        1 if _may_be_null_struct(field, version) else _least(field.kind, version, compact) for field in fields
    )
    return least + 1 if compact else least


def _may_be_null_struct(field, version):
    return _is_struct(field.kind) and field.nullable_at(version)


def _runs(fields, version):
    """The fields of a version's body in order, in lists: neighbours of fixed size share one."""
    runs, open_run = [], None
    for field in fields:
        if not field.in_body(version):
            continue
        if not isinstance(field.kind, Fixed):
            open_run = None
            runs.append([field])
        elif open_run is None:
            open_run = [field]
            runs.append(open_run)
        else:
            open_run.append(field)
    return runs


# reading


def _reader(kind, version, compact, nullable):
    if isinstance(kind, Array):
        of = kind.of
        # Uuid's format has a number of its own
        if isinstance(of, Fixed) and len(of.code) == 1:
            return _numbers_reader(of, compact, nullable)
        return _array_reader(of, version, compact, nullable)
    if not _is_struct(kind):
        return kind.reader(compact, nullable)
    read = _struct_reader(kind, version, compact)
    return _nullable_struct_reader(kind, read) if nullable else read


def _nullable_struct_reader(kind, read_struct):
    def read(data, at, end):
        if at >= end:
            raise cut_off(kind.__name__, 1, at, end)
        if data[at] >= 0x80:  # a negative Int8
            return None, at + 1
        return read_struct(data, at + 1, end)

    return read


def _numbers_reader(of, compact, nullable):
    """Reads a whole array of numbers in one go."""
    read_count = length_reader("an array", compact, nullable)
    size = of.size
    # replicas and the like: making a format takes longer than using it
    short = [struct.Struct(">%d%s" % (count, of.code)).unpack_from for count in range(8)]

    def read(data, at, end):
        count, start = read_count(data, at, end)
        if count is None:
            return None, start
        after = start + count * size
        if after > end:
            raise _too_many(count, at, start, end)
        if count < 8:
            return list(short[count](data, start)), after
        return list(struct.unpack_from(">%d%s" % (count, of.code), data, start)), after

    return read


def _too_many(count, at, start, end):
    return ProtocolError("an array of %d cannot fit in %d bytes" % (count, end - start), position=at)


def _array_reader(of, version, compact, nullable):
    read_count = _count_reader(of, version, compact, nullable)
    read_items = _items_reader(of, version, compact)

    def read(data, at, end):
        count, at = read_count(data, at, end)
        return (None, at) if count is None else read_items(data, at, end, count)

    return read


def _count_reader(of, version, compact, nullable):
    """Reads the count before an array's items, which is no larger than there can be."""
    read_count = length_reader("an array", compact, nullable)
    least = max(1, _least(of, version, compact))

    def read(data, at, end):
        count, start = read_count(data, at, end)
        if count is not None and count * least > end - start:
            raise _too_many(count, at, start, end)
        return count, start

    return read


def _items_reader(of, version, compact):
    if isinstance(of, Fixed) and of.is_number:
        return of.many_reader()
    read_item = _reader(of, version, compact, False)

    def read(data, at, end, count):
        items = []
        for _ in range(count):
            item, at = read_item(data, at, end)
            items.append(item)
        return items, at

    runs = _runs(of.parts, version) if _is_struct(of) else ()
    if len(runs) == 1 and isinstance(runs[0][0].kind, Fixed):
        return _rows_reader(of, runs[0], version, compact, read)
    return read


def _rows_reader(cls, run, version, compact, read_one_by_one):
    """Reads structs that have nothing but fields of fixed size, as most of what is told of each partition."""
    names = [field.name for field in run]
    # the last number is that of its tagged fields
    row = struct.Struct(">" + "".join(field.kind.code for field in run) + "B" * compact)
    unpack, size = row.unpack_from, row.size
    shared, fresh = absent(cls, version)
    new = cls.__new__

    def read(data, at, end, count):
        after = at + count * size
        if after > end:
            return read_one_by_one(data, at, end, count)
        items = []
        for start in range(at, after, size):
            numbers = unpack(data, start)
            if compact and numbers[-1]:
                return read_one_by_one(data, at, end, count)
            values = shared.copy()
            values.update(zip(names, numbers))
            made = new(cls)
            made.__dict__ = values
            items.append(made)
        return items, after

    return read if not fresh else read_one_by_one


def array_readers(field, version, compact):
    """What reads a field's count, ``read(data, at, end)``, and then so many items: ``read(data, at, end, count)``.

    Both give (what is read, the next position); the count of an array that is null is None.
    """
    of = field.kind.of
    return _count_reader(of, version, compact, field.nullable_at(version)), _items_reader(of, version, compact)


def absent(cls, version):
    """What a struct has besides its body: {name: default}, and [(name, what makes it)] where it can be changed."""
    absent = [field for field in cls.parts if not field.in_body(version)]
    shared = dict((field.name, field.fresh()) for field in absent if not field.mutable)
    return shared, [(field.name, field.factory) for field in absent if field.mutable]


def reading_steps(cls, version, compact):
    """[(field, step)] in a struct's order: ``step(values, data, at, end)`` reads the field into the dict `values`.

    The field is None for a run of several of fixed size, and for the tagged ones.
    """
    steps = [
        (None, _run_reader(run)) if isinstance(run[0].kind, Fixed) else (run[0], _part_reader(run[0], version, compact))
        for run in _runs(cls.parts, version)
    ]
    return steps + [(None, tags_reader(cls, version))] if compact else steps


def _struct_reader(cls, version, compact):
    steps = [step for _, step in reading_steps(cls, version, compact)]
    shared, fresh = absent(cls, version)
    new = cls.__new__

    def read(data, at, end):
        values = shared.copy()
        for name, make in fresh:
            values[name] = make()
        for step in steps:
            at = step(values, data, at, end)
        made = new(cls)
        made.__dict__ = values
        return made, at

    return read


def _run_reader(run):
    names = [field.name for field in run]
    together = struct.Struct(">" + "".join(field.kind.code for field in run))
    unpack, size = together.unpack_from, together.size
    what = ", ".join(names)

    def step(values, data, at, end):
        after = at + size
        if after > end:
            raise cut_off(what, size, at, end)
        values.update(zip(names, unpack(data, at)))
        return after

    return step


def field_reader(field, version, compact):
    """What reads a field that is in the version's body: ``read(data, at, end)`` -> (value, next position)."""
    nullable = field.nullable_at(version)
    read = _reader(field.kind, version, compact, nullable or field.lenient)

    def read_leniently(data, at, end):
        value, at = read(data, at, end)
        return field.fresh() if value is None else value, at

    return read_leniently if field.lenient and not nullable else read


def _part_reader(field, version, compact):
    name, read = field.name, field_reader(field, version, compact)

    def step(values, data, at, end):
        values[name], at = read(data, at, end)
        return at

    return step


def tags_reader(cls, version):
    known = dict(
        (field.tag, (field.name, _reader(field.kind, version, True, field.nullable_at(version))))
        for field in cls.parts
        if field.tagged_at(version)
    )

    def step(values, data, at, end):
        if at < end and data[at] == 0:  # no tagged fields, as nearly always
            return at + 1
        return _read_tags(known, values, data, at, end)

    return step


def _read_tags(known, values, data, at, end):
    """Put the tagged fields in `known` ({tag: (name, reader)}) into `values`, and skip the others."""
    count, at = read_uvarint(data, at, end)
    if count * 2 > end - at:
        raise ProtocolError("%d tagged fields cannot fit in %d bytes" % (count, end - at), position=at)
    for _ in range(count):
        tag, at = read_uvarint(data, at, end)
        size, start = read_uvarint(data, at, end)
        at = start + size
        if at > end:
            raise cut_off("tagged field %d" % tag, size, start, end)
        if tag in known:
            name, read = known[tag]
            values[name], after = read(data, start, at)
            if after != at:
                left = "tagged field %d has %d bytes left over" % (tag, at - after)
                raise ProtocolError(left, position=after)
    return at


def skip_tags(data, at, end):
    """The position after tagged fields of which none is known."""
    return _read_tags({}, {}, data, at, end)


# writing


def _writer(kind, version, compact, nullable, label):
    if isinstance(kind, Array):
        return _array_writer(kind, version, compact, nullable, label)
    if not _is_struct(kind):
        return kind.writer(compact, nullable, label)
    write_struct = _struct_writer(kind, version, compact)

    def write(out, value):
        if nullable:
            out.append(b"\xff" if value is None else b"\x01")
            if value is None:
                return
        if not isinstance(value, kind):
            raise mistyped(label, kind.__name__, value)
        write_struct(out, value)

    return write


def _array_writer(kind, version, compact, nullable, label):
    write_count = _count_writer(compact, nullable, label)
    write_item = _writer(kind.of, version, compact, False, label)
    pack_many = kind.of.pack_many if isinstance(kind.of, Fixed) and kind.of.is_number else None

    def write(out, value):
        write_count(out, value)
        packed = pack_many(value) if pack_many is not None and value else None
        if packed is not None:
            out.append(packed)
            return
        for item in value or ():
            write_item(out, item)

    return write


def _count_writer(compact, nullable, label):
    """Writes what stands before an array's items."""
    pack_count = length_packer(compact)

    def write(out, value):
        if value is None and nullable:
            out.append(pack_count(-1))
            return
        if not isinstance(value, (list, tuple)):
            raise mistyped(label, "a list", value)
        out.append(pack_count(len(value)))

    return write


def _label(cls, field):
    return "%s.%s" % (cls.__name__, field.name)


def never_left_out(cls, version):
    """The fields that the version can't carry, and that may be left out only if they have their default."""
    return [field for field in cls.parts if not (field.exists_at(version) or field.ignorable)]


def _struct_writer(cls, version, compact):
    strict = never_left_out(cls, version)
    steps = [_omission_check(cls, version, strict)] if strict else []
    for run in _runs(cls.parts, version):
        if isinstance(run[0].kind, Fixed):
            steps.append(_run_writer(cls, run))
        else:
            steps.append(_part_writer(cls, run[0], version, compact))
    if compact:
        steps.append(tags_writer(cls, version))

    def write(out, made):
        for step in steps:
            step(out, made)

    return write


def _omission_check(cls, version, strict):
    """Raises for a value (but the default) of one of the fields `strict`, which this version can't carry."""
    defaults = [(field, field.fresh()) for field in strict]

    def step(out, made):
        for field, default in defaults:
            if getattr(made, field.name) != default:
                raise ProtocolError("%s is not supported by version %d" % (_label(cls, field), version))

    return step


def _run_writer(cls, run):
    names = [field.name for field in run]
    take = operator.attrgetter(*names)
    checked = [(index, field.kind.accepts) for index, field in enumerate(run) if field.kind.accepts]
    pack, several = struct.Struct(">" + "".join(field.kind.code for field in run)).pack, len(run) > 1

    def step(out, made):
        values = take(made) if several else (take(made),)
        try:
            if not checked or all(accepts(values[index]) for index, accepts in checked):
                out.append(pack(*values))
                return
        except (struct.error, OverflowError):
            pass  # one by one below, which finds the one that is wrong
        for field, value in zip(run, values):
            out.append(field.kind.pack(value, _label(cls, field)))

    return step


def field_writer(cls, field, version, compact):
    """What writes a field that is in the version's body: ``write(out, value)``."""
    return _writer(field.kind, version, compact, field.nullable_at(version), _label(cls, field))


def _part_writer(cls, field, version, compact):
    name, write = field.name, field_writer(cls, field, version, compact)

    def step(out, made):
        write(out, getattr(made, name))

    return step


def tags_writer(cls, version):
    known = [
        (field, field.fresh(), _writer(field.kind, version, True, field.nullable_at(version), _label(cls, field)))
        for field in sorted(cls.parts, key=lambda field: -1 if field.tag is None else field.tag)
        if field.tagged_at(version)
    ]
    if not known:
        return lambda out, made: out.append(b"\0")

    def step(out, made):
        tagged = []
        for field, default, write in known:
            value = getattr(made, field.name)
            if value != default:
                pieces = []
                write(pieces, value)
                tagged.append((field.tag, pieces))
        out.append(uvarint(len(tagged)))
        for tag, pieces in tagged:
            out.append(uvarint(tag) + uvarint(sum(len(piece) for piece in pieces)))
            out.extend(pieces)

    return step
