"""The Schema Registry options of ``kiel consume`` and ``kiel produce``."""

from __future__ import annotations

import argparse
import os
from typing import Callable, Dict, Optional, Sequence, Tuple, TypeVar, Union

from kiel import serde_interface, settings
from kiel.cli.commands.files.line_formats import Attributes, Records
from kiel.exc import ConfigurationError, SchemaMismatchError

T = TypeVar("T")

AUTH = "KIEL_REGISTRY_AUTH"
TOKEN = "KIEL_REGISTRY_TOKEN"


def add_to(parser: argparse.ArgumentParser, is_producer: bool) -> None:
    group = parser.add_argument_group(
        "Schema Registry", "kiel reads USER:PASSWORD from %s, or a token from %s." % (AUTH, TOKEN)
    )
    action = "encode JSON with the latest schema of TOPIC-value" if is_producer else "print values as JSON"
    group.add_argument("--schema-registry", metavar="URL", help="%s (Avro or JSON Schema)" % action)
    group.add_argument("--schema-keys", action="store_true", help="keys also use the registry")
    if is_producer:
        group.add_argument(
            "--schema-file", metavar="FILE", help="register and use this value schema: Avro or JSON Schema"
        )
    group.add_argument("--schema-ca", metavar="FILE", help="CA certificates for verifying the registry (PEM)")
    group.add_argument(
        "--schema-header", action="append", default=[], metavar="NAME=VALUE", help="registry HTTP header; repeatable"
    )
    group.add_argument(
        "--schema-legacy-bytes",
        action="store_true",
        help="a top-level Avro decimal has the length prefix that earlier versions of kiel wrote",
    )
    parser.set_defaults(schema_file=None)


def of(args: argparse.Namespace) -> Optional[RecordTranscoder]:
    """Return the RecordTranscoder, or None without ``--schema-registry``."""
    if args.schema_registry is not None:
        return RecordTranscoder(args)
    if any(value for name, value in vars(args).items() if name.startswith("schema_")):
        raise ConfigurationError("the other --schema options require --schema-registry URL")
    return None


class RecordTranscoder:
    """``values`` and ``keys`` are formats whose values are JSON text. ``keys`` is None for raw keys."""

    def __init__(self, args: argparse.Namespace) -> None:
        # Most commands run without a registry, and need not import its client.
        from kiel.schemas import Registry, base_format, json_transcoder

        ssl_options = {"ca_certs": args.schema_ca} if args.schema_ca else None
        # A header may hold a secret, so the error does not quote it.
        if not all("=" in each for each in args.schema_header):
            raise ConfigurationError("--schema-header must be NAME=VALUE")
        headers = dict(each.split("=", 1) for each in args.schema_header)
        registry = Registry(args.schema_registry, _auth(), ssl_options, headers=headers)
        path = args.schema_file
        source = None
        legacy_bytes = args.schema_legacy_bytes
        if path:
            text = _read(path)
            is_avro = path.endswith(".avsc") or json_transcoder.is_avro_text(text)
            source = base_format.json_source("AVRO" if is_avro else "JSON", text, None)
        self.values = json_transcoder.JsonTranscoder(registry, source, legacy_bytes)
        self.keys = json_transcoder.JsonTranscoder(registry, None, legacy_bytes) if args.schema_keys else None
        self._topic = args.topic
        self._timeout_ms = args.timeout_ms
        self._json_text = json_transcoder.json_text

    def without_id_headers(self, headers: Sequence[Tuple[str, T]]) -> Sequence[Tuple[str, T]]:
        """Remove the headers that would override the new schema ids."""
        return serde_interface.without_id_header(
            serde_interface.without_id_header(headers, self.values, False), self.keys, True
        )

    async def encode(self, records: Records, is_csv: bool) -> Records:
        """Return parsed input Records with encoded keys and values. Lines that do not match move to ``refused``."""
        from kiel.schemas.json_transcoder import CSV, DUMP, JSON

        origin = DUMP if records.attributes else CSV if is_csv else JSON
        keys = []
        values = []
        kept = []
        refused = list(records.refused)
        attributes = [each._replace(headers=self.without_id_headers(each.headers)) for each in records.attributes or ()]
        for index, line in enumerate(records.lines):
            key = records.keys[index] if records.keys else None
            extra = attributes[index] if attributes else Attributes()
            try:
                key = await self._encode(key, True, origin, extra.key_types)
                values.append(await self._encode(records.values[index], False, origin, extra.value_types))
            except SchemaMismatchError as error:
                refused.append((line, str(error)))
            else:
                keys.append(key)
                kept.append(index)

        return records._replace(
            values=values,
            keys=records.keys and keys,
            lines=[records.lines[index] for index in kept],
            refused=sorted(refused),
            attributes=[attributes[index] for index in kept] if attributes else None,
        )

    async def _encode(
        self, text: Optional[bytes], is_key: bool, origin: str, types: Optional[Dict[str, str]]
    ) -> Optional[bytes]:
        transcoder = self.keys if is_key else self.values
        if transcoder is None or text is None:
            return text
        data = transcoder.encode(self._json_text(text, origin, types), self._topic, is_key)
        return data if type(data) is bytes else await serde_interface.when_ready(data.encode, self._timeout_ms)


def _auth() -> Union[Tuple[str, str], Callable[[], str], None]:
    basic = os.environ.get(AUTH)
    token = os.environ.get(TOKEN)
    if basic and (token or ":" not in basic):
        raise ConfigurationError("set either %s to USER:PASSWORD, or %s" % (AUTH, TOKEN))
    if basic:
        user, password = basic.split(":", 1)
        return user, password
    return (lambda: token) if token else None


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8-sig") as file:
            return file.read()
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", "it is not UTF-8")
        raise ConfigurationError("cannot read --schema-file %s: %s" % (settings.describe_path(path), reason))
