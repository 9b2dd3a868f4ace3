"""The Schema Registry options of the commands that read or write records."""

import argparse
import contextlib
import functools
import os
from collections.abc import Callable, Mapping, Sequence

from kiel import Record, settings
from kiel.cli import error_rewriting
from kiel.cli.commands.files.line_formats import Attributes, Records
from kiel.exc import ConfigurationError, SchemaMismatchError
from kiel.serde import interface as serde_interface
lazy from kiel.schemas import base_format, json_transcoder, registry

AUTH = "KIEL_REGISTRY_AUTH"
TOKEN = "KIEL_REGISTRY_TOKEN"

STORED_HINT = "; the config file names a registry, so pass --no-schema-registry for a topic without schemas"
REGISTER_PROTOBUF = "register a Protobuf schema with the registry's API, or with a producer that has its class"


def add_to(parser: argparse.ArgumentParser, action: str, is_producer: bool = False) -> None:
    """Add the options. `action` says what the command does with a registry."""
    group = parser.add_argument_group(
        "Schema Registry",
        "kiel reads USER:PASSWORD from %s, or a token from %s. The config file can also name the registry."
        % (AUTH, TOKEN),
    )
    choice = group.add_mutually_exclusive_group()
    choice.add_argument("--schema-registry", metavar="URL", help="%s (Avro, Protobuf or JSON Schema)" % action)
    choice.add_argument("--no-schema-registry", action="store_true", help="ignore the registry in the config file")
    group.add_argument("--schema-keys", action="store_true", help="keys also use the registry")
    if is_producer:
        group.add_argument(
            "--schema-file", metavar="FILE", help="register and use this value schema: Avro or JSON Schema"
        )
        group.add_argument("--schema-message", metavar="NAME", help="the values' Protobuf message (default: the first)")
        group.add_argument("--schema-key-message", metavar="NAME", help="the same for keys")
    else:
        group.add_argument(
            "--schema-legacy-bytes",
            action="store_true",
            help="a top-level Avro decimal has the length prefix that kiel 0.10 may have written",
        )
    group.add_argument("--schema-ca", metavar="FILE", help="CA certificates for verifying the registry (PEM)")
    group.add_argument(
        "--schema-header", action="append", default=[], metavar="NAME=VALUE", help="registry HTTP header; repeatable"
    )
    group.add_argument("--schema-no-validate", action="store_true", help="do not check values against a JSON Schema")
    group.add_argument(
        "--schema-ignore-rules",
        action="store_true",
        help="ignore the schemas' data contract rules; produce then writes values unencrypted and unmasked",
    )
    parser.set_defaults(schema_file=None, schema_message=None, schema_key_message=None, schema_legacy_bytes=False)


def of(args: argparse.Namespace) -> RecordTranscoder | None:
    """Return the RecordTranscoder, or None if neither a flag nor a file selects a registry."""
    url = args.schema_registry
    if url is None and not args.no_schema_registry:
        url = args.stored_registry.get("schema_registry") or args.properties_registry.get("schema_registry")
    if url is not None:
        return RecordTranscoder(args, url)
    if are_given(args):
        raise ConfigurationError("the other --schema options require --schema-registry URL")
    return None


def are_given(args: argparse.Namespace) -> bool:
    return any(value for name, value in vars(args).items() if name.startswith("schema_"))


def _options_for(url: str, stored: dict[str, str]) -> dict[str, str]:
    """A file's credentials must not go to another registry than the one that it names."""
    return stored if url.rstrip("/") == stored.get("schema_registry", "").rstrip("/") else {}


class RecordTranscoder:
    """``values`` and ``keys`` are formats whose values are JSON text. ``keys`` is None for raw keys.

    ``hint`` completes a message about a failed conversion.
    """

    def __init__(self, args: argparse.Namespace, url: str) -> None:
        from_properties = _options_for(url, args.properties_registry)
        if from_properties and "@" in url:
            raise ConfigurationError("schema.registry.url must not contain credentials; use basic.auth.user.info")
        stored = from_properties | _options_for(url, args.stored_registry)
        auth = _auth(stored, args.cluster is not None or "schema_registry_auth" in from_properties)
        ca = args.schema_ca or stored.get("schema_ca")
        lines = [*filter(None, stored.get("schema_header", "").split("\n")), *args.schema_header]
        # A header may hold a secret, so the error does not quote it.
        if not all("=" in each for each in lines):
            raise ConfigurationError("--schema-header must be NAME=VALUE")
        headers = dict(each.split("=", 1) for each in lines)
        try:
            client = registry.Registry(url, auth, {"ca_certs": ca} if ca else None, headers=headers)
        except ConfigurationError as error:
            raise ConfigurationError(error_rewriting.with_flags(str(error), error_rewriting.REGISTRY_FLAGS)) from None
        self.hint = "" if args.schema_registry else STORED_HINT
        path = args.schema_file
        source = None
        if path:
            text = _read(path)
            is_avro = path.endswith(".avsc") or json_transcoder.is_avro_text(text)
            source = base_format.json_source("AVRO" if is_avro else "JSON", text, None)
        create = functools.partial(
            json_transcoder.JsonTranscoder,
            client,
            legacy_bytes=args.schema_legacy_bytes,
            validate=not args.schema_no_validate,
            ignore_rules=args.schema_ignore_rules,
        )
        self.values = create(source)
        self.keys = create() if args.schema_keys else None
        self._args = args

    def without_id_headers[T](self, headers: Sequence[tuple[str, T]]) -> Sequence[tuple[str, T]]:
        """Remove the headers that would override the new schema ids."""
        return serde_interface.without_id_header(
            serde_interface.without_id_header(headers, self.values, False), self.keys, True
        )

    async def decoded(self, record: Record, topic: str) -> Record:
        """Return a raw record with JSON for its key and value. Data that its schema cannot decode stays unchanged."""
        # An unknown schema id is retried before it counts as a mismatch.
        timeout_ms = self._args.timeout_ms + 1000 * registry.DEFAULT_MISSING_SECONDS
        fields = {}
        for name, transcoder in ("key", self.keys), ("value", self.values):
            data = getattr(record, name)
            if transcoder is not None and data is not None:
                decode = functools.partial(transcoder.decoder(topic, name == "key"), data, record.headers)
                with contextlib.suppress(SchemaMismatchError):
                    fields[name] = await serde_interface.when_ready(decode, timeout_ms)
        return record._replace(**fields)

    async def encode(self, records: Records, is_csv: bool) -> Records:
        """Return parsed input Records with encoded keys and values. Lines that do not match move to ``refused``."""
        text_origin = json_transcoder.CSV if is_csv else json_transcoder.JSON
        keys = []
        values = []
        kept = []
        refused = list(records.refused)
        attributes = [each._replace(headers=self.without_id_headers(each.headers)) for each in records.attributes or ()]
        for index, line in enumerate(records.lines):
            key = records.keys[index] if records.keys else None
            extra = attributes[index] if attributes else Attributes()
            origin = json_transcoder.DUMP if attributes and not extra.is_hand_written else text_origin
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
        self, text: bytes | None, is_key: bool, origin: str, types: dict[str, str] | None
    ) -> bytes | None:
        transcoder = self.keys if is_key else self.values
        if transcoder is None or text is None:
            return text
        if message := self._args.schema_key_message if is_key else self._args.schema_message:
            types = {**(types or {}), "": message}
        data = transcoder.encode(json_transcoder.json_text(text, origin, types), self._args.topic, is_key)
        return data if type(data) is bytes else await serde_interface.when_ready(data.encode, self._args.timeout_ms)


def _auth(stored: Mapping[str, str], prefers_file: bool) -> tuple[str, str] | Callable[[], str] | None:
    """Return the credentials. They have the same order of precedence as passwords."""
    from_file = stored.get("schema_registry_auth"), stored.get("schema_registry_token")
    from_environment = os.environ.get(AUTH), os.environ.get(TOKEN)
    uses_file = any(from_file) and (prefers_file or not any(from_environment))
    basic, token = from_file if uses_file else from_environment
    if basic and (token or ":" not in basic):
        names = ("schema-registry-auth (basic.auth.user.info)", "a token") if uses_file else (AUTH, TOKEN)
        raise ConfigurationError("set either %s to USER:PASSWORD, or %s" % names)
    if basic:
        user, password = basic.split(":", 1)
        return user, password
    return (lambda: token) if token else None


def _read(path: str) -> str:
    if path.endswith(".proto"):
        raise ConfigurationError("--schema-file accepts only Avro and JSON Schema; " + REGISTER_PROTOBUF)
    try:
        with open(path, encoding="utf-8-sig") as file:
            return file.read()
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", "it is not UTF-8")
        raise ConfigurationError("cannot read --schema-file %s: %s" % (settings.describe_path(path), reason))
