"""The Schema Registry options of ``kiel consume`` and ``kiel produce``."""

from __future__ import annotations

import argparse
import os
from typing import Any, List, Optional

from kiel import serde, settings
from kiel.exc import ConfigurationError, SchemaMismatchError

AUTH, TOKEN = "KIEL_REGISTRY_AUTH", "KIEL_REGISTRY_TOKEN"


def add_to(parser: argparse.ArgumentParser, is_producer: bool) -> None:
    group = parser.add_argument_group(
        "Schema Registry", "kiel reads USER:PASSWORD from %s, or a token from %s." % (AUTH, TOKEN)
    )
    action = "encode JSON with the latest schema of TOPIC-value" if is_producer else "print values as JSON"
    group.add_argument("--schema-registry", metavar="URL", help="%s (Avro or JSON Schema)" % action)
    group.add_argument("--schema-keys", action="store_true", help="keys also use the registry")
    if is_producer:
        group.add_argument(
            "--schema-file", metavar="FILE", help="register and use this value schema: Avro (.avsc) or JSON Schema"
        )
    group.add_argument("--schema-ca", metavar="FILE", help="CA certificates for verifying the registry (PEM)")
    parser.set_defaults(schema_file=None)


def of(chosen: Any) -> Optional[RecordTranscoder]:
    """Return the RecordTranscoder, or None without ``--schema-registry``."""
    if chosen.schema_registry is not None:
        return RecordTranscoder(chosen)
    if chosen.schema_keys or chosen.schema_file or chosen.schema_ca:
        raise ConfigurationError("the other --schema options require --schema-registry URL")
    return None


class RecordTranscoder:
    """``values`` and ``keys`` are formats whose values are JSON text. ``keys`` is None for raw keys."""

    def __init__(self, chosen: Any) -> None:
        # Most commands run without a registry, and need not import its client.
        from kiel.schemas import Registry, base_format, json_transcoder

        ssl_options = {"ca_certs": chosen.schema_ca} if chosen.schema_ca else None
        registry, path = Registry(chosen.schema_registry, _auth(), ssl_options), chosen.schema_file
        source = None
        if path:
            source = base_format.json_source("AVRO" if path.endswith(".avsc") else "JSON", _read(path), None)
        self.values = json_transcoder.JsonTranscoder(registry, source)
        self.keys = json_transcoder.JsonTranscoder(registry) if chosen.schema_keys else None
        self._topic, self._timeout_ms = chosen.topic, chosen.timeout_ms

    async def encode(self, records: Any) -> Any:
        """Return parsed input Records with encoded keys and values. Lines that do not match move to ``refused``."""
        keys, values, kept, refused = [], [], [], list(records.refused)
        for index, line in enumerate(records.lines):
            try:
                key = await self._encode(self.keys, records.keys[index] if records.keys else None, True)
                values.append(await self._encode(self.values, records.values[index], False))
            except SchemaMismatchError as error:
                refused.append((line, str(error)))
            else:
                keys.append(key)
                kept.append(index)

        def select(column: Any) -> Optional[List[Any]]:
            return column and [column[index] for index in kept]

        return records._replace(
            values=values, keys=records.keys and keys, lines=select(records.lines), refused=sorted(refused),
            attributes=select(records.attributes),
        )  # fmt: skip

    async def _encode(self, transcoder: Optional[serde.Serde], text: Optional[bytes], is_key: bool) -> Optional[bytes]:
        if transcoder is None or text is None:
            return text
        data = transcoder.encode(text, self._topic, is_key)
        return data if type(data) is bytes else await serde.when_ready(data.encode, self._timeout_ms)


def _auth() -> Any:
    basic, token = os.environ.get(AUTH), os.environ.get(TOKEN)
    if basic and (token or ":" not in basic):
        raise ConfigurationError("set either %s to USER:PASSWORD, or %s" % (AUTH, TOKEN))
    if basic:
        return tuple(basic.split(":", 1))
    return (lambda: token) if token else None


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8-sig") as file:
            return file.read()
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", "it is not UTF-8")
        raise ConfigurationError("cannot read --schema-file %s: %s" % (settings.describe_path(path), reason))
