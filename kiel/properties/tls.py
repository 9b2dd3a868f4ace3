"""Converts ``ssl.*`` properties to ``ssl_options``."""

import os
import ssl
from typing import Any

from kiel import config_file_reader, settings
from kiel.exc import ConfigurationError
from kiel.net.certificates import key_stores
from kiel.net.certificates.loader import PEM_LIMIT_MIB, PEM_MARKER, decode_pem
lazy from kiel.properties.property_file import Properties


def ssl_options(source: Properties) -> bool | dict[str, Any]:
    """Return True or a dict."""
    for name in "ssl.crl.location", "ssl.engine.factory.class", "ssl.engine.location":
        source.refuse(name, "pass an ssl.SSLContext as ssl_options=")
    options: dict[str, Any] = {
        "ca_certs": source.take("ssl.ca.pem", "ssl.truststore.certificates", "ssl.ca.location"),
        "certfile": source.take("ssl.certificate.pem", "ssl.keystore.certificate.chain", "ssl.certificate.location"),
        "keyfile": source.take("ssl.key.pem", "ssl.keystore.key", "ssl.key.location"),
        "password": source.take("ssl.key.password"),
    }
    if options["ca_certs"] is None:
        options["ca_certs"], options["ca_password"] = _store(source, "truststore")
    if options["certfile"] is None:
        options["certfile"], store_password = _store(source, "keystore")
        options["password"] = store_password or options["password"]
    source.take("ssl.truststore.type", "ssl.keystore.type")
    if options["ca_certs"] == "probe":  # librdkafka's name for the system's CAs
        del options["ca_certs"]
    # Java disables the check with an empty value, and librdkafka with "none".
    name = "ssl.endpoint.identification.algorithm"
    if name in source.unused and not source.take_choice({"https": True, "none": False}, name):
        options["check_hostname"] = False
    if source.take_choice(settings.BOOLEANS, "enable.ssl.certificate.verification") is False:
        options["cert_reqs"] = ssl.CERT_NONE
    return {key: value for key, value in options.items() if value is not None} or True


def _store(source: Properties, store: str) -> tuple[str | None, str | None]:
    """Return the path of Java's "truststore" or "keystore", and its password if it is a PKCS12 store."""
    name = "ssl.%s.location" % store
    path = source.take(name)
    if path is None:
        return None, None
    try:
        data = config_file_reader.read(os.path.expanduser(path), PEM_LIMIT_MIB)
    except (OSError, TypeError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "invalid path"
        raise ConfigurationError("%s: cannot read %s: %s" % (name, settings.describe_path(path), reason)) from None
    if key_stores.is_pkcs12(data):
        return path, source.take("ssl.%s.password" % store)
    if key_stores.is_jks(data):
        raise ConfigurationError("%s %s" % (name, key_stores.JKS_ADVICE))
    if PEM_MARKER not in decode_pem(data):
        raise ConfigurationError("%s must be a PKCS12 store or a PEM file" % name)
    return path, None
