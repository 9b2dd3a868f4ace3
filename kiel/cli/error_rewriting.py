"""Rewrites the library's errors and warnings for the command line, where settings are flags."""

import logging
import re
from collections.abc import Sequence

# The flag for each client setting that a message may name.
FLAGS = (
    ("ssl_options", "--tls"),
    ("ca_certs", "--ca"),
    ("certfile", "--cert"),
    ("keyfile", "--tls-key"),
    ("address_map", "--address-map"),
    ("connect_timeout_ms", "--timeout-ms"),
    ("api_timeout_ms", "--api-timeout-ms"),
    ("zk_hosts", "--zookeeper"),
    ("zookeeper_connect", "--zookeeper-connect"),
)

# A Registry's settings have the same names as a client's.
REGISTRY_FLAGS = (("ssl_options", "--schema-ca"), ("ca_certs", "--schema-ca"))

_PHRASES = (
    (r"\b(set|remove) sasl\b(?!\.\w)", r"\1 --sasl-mechanism"),
    (r"sasl=kiel\.sasl\.OAuthBearer\(\w+\)", "--sasl-mechanism OAUTHBEARER, with the token in KIEL_PASSWORD"),
    (r"a mechanism from kiel\.sasl as sasl=", "--sasl-mechanism"),
    (r"pass an ssl\.SSLContext as ssl_options=", "remove it"),
    (r"auth_data in zk_options", "KIEL_ZOOKEEPER_AUTH, or zookeeper-auth in the config file"),
    (r"^states must", "--state must"),
    (r"^by must", "--by must"),
    # Some messages give both names.
    (r"(?:\w+_\w+|\w+=|\w+=True) \((--[a-z-]+)\)", r"\1"),
    # These settings have no flag.
    (r"\b(?:max_request|buffer)_bytes=(\d+)", r"the limit of \1 bytes"),
    (r"\bdelivery_timeout_ms\b", "the delivery timeout"),
    (r" \(buffer_bytes\)|; raise max_(?:decompressed_)?bytes", ""),
)

# Matches a setting, but not part of a path, topic or host name.
_SETTING = r"(?<![^\s(])%s(?![^\s),;:=])"


def with_flags(text: str, flags: Sequence[tuple[str, str]] = FLAGS) -> str:
    """Return a message with flags in place of Python argument names."""
    for pattern, replacement in _PHRASES:
        text = re.sub(pattern, replacement, text)
    for name, flag in flags:
        text = re.sub(_SETTING % name, flag, text)
    return text


class FlagFormatter(logging.Formatter):
    """Applies ``with_flags`` to log messages."""

    def format(self, record: logging.LogRecord) -> str:
        return with_flags(super().format(record))
