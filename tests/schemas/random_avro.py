"""Random Avro schemas, their evolutions and their values."""

import copy
import datetime
import decimal
import itertools
import random
import struct
import uuid

UTC_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
PRIMITIVES = "null", "boolean", "int", "long", "float", "double", "bytes", "string"
LOGICAL = {
    "int": ["date", "time-millis"],
    "long": ["time-micros", "timestamp-millis", "timestamp-micros", "local-timestamp-millis", "local-timestamp-micros"],
    "string": ["uuid"],
    "bytes": ["decimal"],
}
PROMOTIONS = {"int": ["long", "float", "double"], "long": ["float", "double"], "float": ["double"], "string": ["bytes"]}
# Each string could be mistaken for an enum symbol, Base64, a decimal, a date or the name of a union branch.
STRINGS = "", "A", "B", "abcd", "1.50", "2024-05-06", "é\n😀", "long", "a/b~"


def branch_name(schema):
    return schema.get("name", schema["type"])


class RandomAvro:
    """Every type is a dict or a union. {"type": NAME} refers to an enclosing record, which makes it recursive."""

    def __init__(self, seed):
        self._random = random.Random(seed)
        self._numbers = itertools.count()
        self._records = {}

    def _chance(self, probability):
        return self._random.random() < probability

    def _name(self, start):
        return f"{start}{next(self._numbers)}"

    def schema(self, depth=3, parents=()):
        if depth and self._chance(0.35):
            branches = [self._type(depth - 1, parents) for _ in range(self._random.randint(1, 5))]
            if parents and self._chance(0.2):
                branches += [{"type": "null"}, {"type": self._random.choice(parents)}]
            if self._chance(0.2):
                name = self._name("Twin")
                branches += [self._record(f"{version}.{name}", 0, (), 1) for version in ("v1", "v2")]
            if self._chance(0.2):
                branches += [self._record(self._name("shop.Empty"), 0, (), 0, 0) for _ in range(2)]
            self._random.shuffle(branches)
            return list({branch_name(each): each for each in branches}.values())
        return self._type(depth, parents)

    def _type(self, depth, parents):
        kind = self._random.choice([*PRIMITIVES, "enum", "fixed", *["record", "record", "array", "map"] * depth])
        if kind == "record":
            return self._record(self._name("shop.Record"), depth - 1, parents)
        if kind in ("array", "map"):
            return {"type": kind, "items" if kind == "array" else "values": self.schema(depth - 1, parents)}
        schema = {"type": kind}
        if kind == "enum":
            schema.update(name=self._name("shop.Enum"), symbols=self._random.sample("ABCD", 3))
        if kind == "fixed":
            schema.update(name=self._name("shop.Fixed"), size=self._random.choice([3, 16]))
        return self._with_logical_type(schema) if self._chance(0.5) else schema

    def _with_logical_type(self, schema):
        names = ["decimal"] if schema["type"] == "fixed" else LOGICAL.get(schema["type"])
        if not names:
            return schema
        schema = dict(schema, logicalType=self._random.choice(names))
        if schema["logicalType"] == "decimal":
            # Some combinations are invalid.
            schema.update(precision=self._random.choice([3, 6, 38, 38]), scale=self._random.choice([0, 2, 2, 18, -2]))
        return schema

    def _record(self, name, depth, parents, min_fields=0, max_fields=4):
        count = self._random.randint(min_fields, max_fields)
        fields = [{"name": self._name("f"), "type": self.schema(depth, (*parents, name))} for _ in range(count)]
        record = {"type": "record", "name": name, "fields": fields}
        self._records[name] = record
        return record

    def evolved(self, schema):
        """Return a reader schema. It can read most values of `schema`."""
        if isinstance(schema, list):
            # Java would read a removed record as any other that fits, and a removed date as a timestamp.
            removable = [each for each in schema if each["type"] in (*PRIMITIVES, "enum") and "logicalType" not in each]
            kept = [each for each in schema if each not in removable or self._chance(0.9)] or schema
            branches = [self._evolved_type(each, False) for each in kept]
            branches += [{"type": each} for each in self._random.sample(PRIMITIVES[:6], self._random.randint(0, 2))]
            branches = list({branch_name(each): each for each in reversed(branches)}.values())
            return self._random.sample(branches, len(branches))
        result = self._evolved_type(schema, True)
        return [{"type": "null"}, result] if result["type"] != "null" and self._chance(0.1) else result

    def _evolved_type(self, schema, may_promote):
        kind = schema["type"]
        schema = copy.copy(schema)
        if kind == "record":
            fields = [dict(each, type=self.evolved(each["type"])) for each in schema["fields"] if self._chance(0.85)]
            for field in fields:
                if self._chance(0.15):
                    field.update(name=self._name("renamed"), aliases=[field["name"]])
            for _ in range(self._random.randint(0, 2)):
                added = self.schema(1)
                fields.append({"name": self._name("added"), "type": added, "default": self._default(added)})
            schema["fields"] = self._random.sample(fields, len(fields))
        elif kind in ("array", "map"):
            key = "items" if kind == "array" else "values"
            schema[key] = self.evolved(schema[key])
        elif kind == "enum":
            schema["symbols"] = self._random.sample("ABCDE", 4)
            if self._chance(0.7):
                schema["default"] = schema["symbols"][0]
            if self._chance(0.3):
                schema.update(name=self._name("shop.Renamed"), aliases=[schema["name"]])
        elif may_promote and kind in PROMOTIONS and self._chance(0.4):
            return {"type": self._random.choice(PROMOTIONS[kind])}
        elif self._chance(0.3):
            plain = {key: schema[key] for key in ("type", "name", "size") if key in schema}
            return plain if "logicalType" in schema else self._with_logical_type(schema)
        return schema

    def _default(self, schema):
        if isinstance(schema, list):
            return self._default(schema[0])
        if schema["type"] == "record":
            return {each["name"]: self._default(each["type"]) for each in schema["fields"]}
        if schema["type"] in ("array", "map"):
            item = self._default(schema.get("items") or schema["values"])
            return self._random.choice([[], [item]] if schema["type"] == "array" else [{}, {"a": item}])
        if schema["type"] in ("float", "double"):
            return 1.5
        plain = self.value(schema)[0]
        return bytes.fromhex(plain).decode("latin-1") if schema["type"] in ("bytes", "fixed") else plain

    def value(self, schema, depth=0):
        """Return one value in the notations of AvroPeer.java and of kiel."""
        if isinstance(schema, list):
            branch = self._random.choice([each for each in schema if depth < 5 or each["type"] not in self._records])
            theirs, ours = self.value(branch, depth)
            return [schema.index(branch), theirs], (branch_name(branch), ours)
        schema = self._records.get(schema["type"], schema)
        kind = schema["type"]
        count = self._random.randint(0, 3)
        if kind == "array":
            items = [self.value(schema["items"], depth + 1) for _ in range(count)]
            return [each[0] for each in items], [each[1] for each in items]
        if kind in ("record", "map"):
            keys = self._random.sample(STRINGS, count)
            fields = schema["fields"] if kind == "record" else [{"name": key, "type": schema["values"]} for key in keys]
            pairs = {each["name"]: self.value(each["type"], depth + 1) for each in fields}
            return tuple({key: each[side] for key, each in pairs.items()} for side in (0, 1))
        if kind in ("int", "long"):
            return self._integer(schema)
        if kind in ("bytes", "fixed"):
            return self._binary(schema)
        if schema.get("logicalType") == "uuid":
            value = uuid.UUID(int=self._random.getrandbits(128))
            return str(value), value
        if kind in ("float", "double"):
            value = self._random.choice([0.0, -0.0, 1.0, 0.1, 1e-40, 3e38, self._random.uniform(-1e9, 1e9)])
            value = struct.unpack("f", struct.pack("f", value))[0] if kind == "float" else value
        else:
            options = {"null": [None], "boolean": [False, True], "string": STRINGS, "enum": schema.get("symbols")}
            value = self._random.choice(options[kind])
        return value, value

    def _integer(self, schema):
        most = 31 if schema["type"] == "int" else 63
        limit = 2 ** self._random.randint(1, most)
        number = self._random.choice([-(2**most), 2**most - 1, 86400000, *[self._random.randrange(-limit, limit)] * 9])
        name = schema.get("logicalType", "")
        try:
            if name == "date":
                return number, UTC_EPOCH.date() + datetime.timedelta(number)
            moment = UTC_EPOCH + datetime.timedelta(microseconds=number * (1000 if name.endswith("millis") else 1))
        except OverflowError:
            return number, number
        if "timestamp" in name:
            return number, moment.replace(tzinfo=None) if name.startswith("local") else moment
        return number, moment.time() if name and moment.date() == UTC_EPOCH.date() else number

    def _binary(self, schema):
        size = schema.get("size")
        precision = schema.get("precision")
        scale = schema.get("scale")
        if precision and 0 <= scale <= precision and (size is None or 10**precision < 2 ** (8 * size - 1)):
            limit = 10 ** self._random.randint(0, precision)
            number = self._random.randrange(1 - limit, limit)
            data = number.to_bytes(size or number.bit_length() // 8 + 1, "big", signed=True)
            return data.hex(), decimal.Decimal(f"{number}e-{scale}")
        # Java also reads bytes as a string, but replaces invalid UTF-8.
        length = size or self._random.choice([0, 1, 3])
        data = bytes(self._random.randrange(256 if size else 128) for _ in range(length))
        return data.hex(), data
