"""Protobuf schemas as .proto text, and the classes that protoc generates from them."""

import functools
import os
import pathlib
import tempfile

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

MONEY = 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'
_ORDER = """syntax = "proto3";
package shop;
import "shop/money.proto";
import "google/protobuf/any.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "google/type/date.proto";

message Order {
  enum Status { NEW = 0; PAID = 1; }
  message Line { string item = 1; bytes code = 2; }
  int64 id = 1;
  Status status = 2;
  Money total_price = 3;
  repeated Line lines = 4;
  map<string, Line> extras = 5;
  oneof payment { string card = 6; uint64 account = 7; }
  google.protobuf.Timestamp at = 8;
  google.protobuf.Any detail = 9;
  google.protobuf.BytesValue token = 10;
  google.type.Date due = 11;
  %s
}
message Refund { int64 id = 1; string reason = 2; }
"""
# The second version removes one field, and adds another.
ORDER_V1 = _ORDER % "string note = 12;"
ORDER_V2 = _ORDER % "reserved 12; int32 priority = 13;"
REFERENCES = {"shop/money.proto": ("shop/money.proto", 1)}


@functools.cache
def descriptors(text):
    """Return the serialized FileDescriptorSet of `text` as order.proto, with its imports."""
    import google.type
    import grpc_tools.protoc

    includes = os.path.join(grpc_tools.__path__[0], "_proto"), pathlib.Path(google.type.__path__[0]).parents[1]
    with tempfile.TemporaryDirectory() as directory:
        root = pathlib.Path(directory)
        (root / "shop").mkdir()
        (root / "shop/money.proto").write_text(MONEY)
        (root / "order.proto").write_text(text)
        flags = [f"-I{each}" for each in (root, *includes)] + ["--include_imports", f"-o{root / 'out'}"]
        assert grpc_tools.protoc.main(["protoc", *flags, "order.proto"]) == 0
        return (root / "out").read_bytes()


@functools.cache
def generated(name="Order", text=ORDER_V1):
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(descriptors(text)).file:
        pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop." + name))


def full_order():
    """Return a message that uses each kind of field, and its JSON."""
    order = generated()(
        id=2**63 - 1,
        total_price={"cents": -5},
        lines=[{"item": "lämp", "code": b"\xff"}],
        extras={"gift": {"item": "card"}},
        account=2**64 - 1,
        at={"seconds": 1714996800, "nanos": 1},
        token={"value": b"\xfe"},
        due={"year": 2024, "month": 5, "day": 6},
        note="ring",
    )
    order.detail.Pack(generated("Money")(cents=1))
    return order, {
        "id": "9223372036854775807",
        "status": "NEW",
        "total_price": {"cents": "-5"},
        "lines": [{"item": "lämp", "code": "/w=="}],
        "extras": {"gift": {"item": "card", "code": ""}},
        "account": "18446744073709551615",
        "at": "2024-05-06T12:00:00.000000001Z",
        "detail": {"@type": "type.googleapis.com/shop.Money", "cents": "1"},
        "token": "/g==",
        "due": {"year": 2024, "month": 5, "day": 6},
        "note": "ring",
    }
