"""The producer options that ``kiel produce`` and ``kiel copy`` share."""

import argparse
from typing import Any, Protocol

from kiel import constants
from kiel.clients.producer import Producer
from kiel.exc import ConfigurationError

CODECS = "none", "gzip", "snappy", "lz4", "zstd"
PARTITIONERS = {"java": "murmur2_random", "librdkafka": "consistent_random"}


class OptionGroup(Protocol):
    """A parser or an argument group. Their common base class in argparse is private."""

    def add_argument(self, *flags: str, **options: Any) -> argparse.Action: ...


def add_to(parser: OptionGroup) -> None:
    parser.add_argument("-z", "--compression", choices=CODECS, default="none", help="compression codec (default: none)")
    parser.add_argument(
        "--any-partition",
        action="store_true",
        help="partition copied or restored records by key instead of preserving their partition",
    )
    parser.add_argument(
        "--keep-partitions",
        action="store_true",
        help="preserve the partition of copied or restored records even if their key hashes to another one",
    )
    parser.add_argument(
        "--partitioner",
        choices=sorted(PARTITIONERS),
        help="key hash: murmur2 as in java (default), or CRC32 as in librdkafka, kcat and confluent-kafka",
    )


def create_producer(args: argparse.Namespace, client_settings: dict[str, Any], is_copy: bool) -> Producer:
    """Return a Producer of raw bytes. `is_copy` means that the records come from a topic or its dump."""
    if args.any_partition and args.keep_partitions:
        raise ConfigurationError("pass either --any-partition or --keep-partitions, not both")
    producer_settings = dict(client_settings)
    producer_settings["compression"] = None if args.compression == "none" else args.compression
    if is_copy:
        # Leave the record size limit to the target broker.
        producer_settings.update(
            max_request_bytes=constants.MAX_FRAME_BYTES, buffer_bytes=2 * constants.MAX_FRAME_BYTES
        )
    if args.partitioner is not None:
        if is_copy and not args.any_partition:
            raise ConfigurationError("--partitioner requires --any-partition; otherwise records keep their partition")
        producer_settings["partitioner"] = PARTITIONERS[args.partitioner]
    return Producer(serializer=bytes, **producer_settings)
