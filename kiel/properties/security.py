"""Converts ``ssl.*`` and ``sasl.*`` properties to ``ssl_options`` and a SASL mechanism."""

import os
import re
import ssl

import six

from kiel import config_file_reader, sasl, settings
from kiel.connection.certificates import PEM_LIMIT_MIB, PEM_MARKER, decode_pem
from kiel.exc import ConfigurationError
from kiel.properties.property_file import BOOLEANS

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Match, Optional, Union  # noqa: F401

    from kiel.properties.property_file import PropertyFile  # noqa: F401

_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "GSSAPI", "OAUTHBEARER", "AWS_MSK_IAM")
_CALLBACK_HANDLERS = ("sasl.login.callback.handler.class", "sasl.client.callback.handler.class")
_CUSTOM_SASL = "pass a mechanism from kiel.sasl as sasl="

_CONVERSIONS = {
    "truststore": "`keytool -list -rfc -keystore STORE > ca.pem`, or remove the property to use the system's CAs",
    "keystore": "`keytool -importkeystore -srckeystore STORE -destkeystore client.p12 -deststoretype PKCS12` "
    "(JKS only) and `openssl pkcs12 -in client.p12 -out client.pem -nodes`",
}

# A JAAS entry is: LoginModule flag name=value ... ;
_JAAS_QUOTED = r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'"""
_JAAS_UNQUOTED = r"""[^\s"';=]+(?=[\s;]|\Z)"""
_JAAS_OPTION = r"(%s|[\w.$-]+)\s*=\s*(%s|%s)\s*" % (_JAAS_QUOTED, _JAAS_QUOTED, _JAAS_UNQUOTED)
# The group matches the values, in which // and /* start no comment.
_JAAS_COMMENT = re.compile(r"(%s|=\s*(?!/\*|//\s)%s)|//.*|/\*[\s\S]*?(?:\*/|\Z)" % (_JAAS_QUOTED, _JAAS_UNQUOTED))
_JAAS_ENTRY = re.compile(r"(?i)[\w.$]+\s+(?:required|requisite|sufficient|optional)\s*((?:%s)*);?\Z" % _JAAS_OPTION)
_JAAS_ESCAPES = dict(zip("abfnrtv", "\a\b\f\n\r\t\v"))


def ssl_options(source):
    # type: (PropertyFile) -> Union[bool, Dict[str, Any]]
    """Return True or a dict."""
    for name in "ssl.crl.location", "ssl.engine.factory.class", "ssl.engine.location":
        source.refuse(name, "pass an ssl.SSLContext as ssl_options=")
    options = {
        "ca_certs": source.take("ssl.ca.pem", "ssl.truststore.certificates", "ssl.ca.location")
        or _pem_store(source, "truststore"),
        "certfile": source.take("ssl.certificate.pem", "ssl.keystore.certificate.chain", "ssl.certificate.location")
        or _pem_store(source, "keystore"),
        "keyfile": source.take("ssl.key.pem", "ssl.keystore.key", "ssl.key.location"),
        "password": source.take("ssl.key.password"),
    }  # type: Dict[str, Any]
    source.take("ssl.truststore.type", "ssl.keystore.type")
    if options["ca_certs"] == "probe":  # librdkafka's name for the system's CAs
        del options["ca_certs"]
    # Java disables the check with an empty value, and librdkafka with "none".
    name = "ssl.endpoint.identification.algorithm"
    if name in source.unused and not source.take_choice({"https": True, "none": False}, name):
        options["check_hostname"] = False
    if source.take_choice(BOOLEANS, "enable.ssl.certificate.verification") is False:
        options["cert_reqs"] = ssl.CERT_NONE
    return {key: value for key, value in options.items() if value is not None} or True


def _pem_store(source, store):
    # type: (PropertyFile, str) -> Optional[str]
    """Return the path of Java's "truststore" or "keystore", which must be in PEM format."""
    name = "ssl.%s.location" % store
    path = source.take(name)
    if path is None:
        return None
    try:
        if PEM_MARKER in decode_pem(config_file_reader.read(os.path.expanduser(path), PEM_LIMIT_MIB)):
            return path
    except (EnvironmentError, TypeError, ValueError) as error:
        if not path.lower().endswith((".jks", ".p12", ".pfx")):
            reason = getattr(error, "strerror", None) or "invalid path"
            text = "%s: cannot read %s: %s" % (name, settings.describe_path(path), reason)
            six.raise_from(ConfigurationError(text), None)
    raise ConfigurationError(
        "%s must be a PEM file; JKS and PKCS12 are not supported. Convert it with %s" % (name, _CONVERSIONS[store])
    )


def mechanism(source):
    # type: (PropertyFile) -> sasl.Mechanism
    name = source.take_choice(dict(zip(_MECHANISMS, _MECHANISMS)), "sasl.mechanism", "sasl.mechanisms")
    jaas = _jaas_options(source.take("sasl.jaas.config"))
    handlers = [source.unused.get(each, "") for each in _CALLBACK_HANDLERS]
    if name == "AWS_MSK_IAM" or (name == "OAUTHBEARER" and any("amazon.msk.auth.iam." in each for each in handlers)):
        source.take(*_CALLBACK_HANDLERS)
        return _msk_iam(jaas)
    if name == "OAUTHBEARER":
        raise ConfigurationError(
            "sasl.mechanism=OAUTHBEARER is not supported in a file, except for Amazon MSK; "
            "pass sasl=kiel.sasl.OAuthBearer(token_provider)"
        )
    for each in _CALLBACK_HANDLERS + ("sasl.login.class",):
        source.refuse(each, _CUSTOM_SASL)
    username = source.take("sasl.username") or jaas.get("username")
    password = source.take("sasl.password") or jaas.get("password")
    if name is None and username:
        raise ConfigurationError("a username requires sasl.mechanism: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
    if name in (None, "GSSAPI"):  # the default in Java and librdkafka
        return sasl.GSSAPI(
            source.take("sasl.kerberos.service.name") or jaas.get("serviceName", "kafka"),
            source.take("sasl.kerberos.principal") or jaas.get("principal"),
            source.take("sasl.kerberos.keytab") or jaas.get("keyTab"),
        )
    if jaas.get("tokenauth", "").lower() == "true":
        raise ConfigurationError("delegation tokens (tokenauth) are not supported; use a SCRAM user's credentials")
    if not (username and password):
        raise ConfigurationError(
            "%s requires a username and password, in sasl.jaas.config or as sasl.username and sasl.password" % name
        )
    return sasl.Plain(username, password) if name == "PLAIN" else sasl.Scram(username, password, name)


def _msk_iam(jaas):
    # type: (Dict[str, str]) -> sasl.Mechanism
    for option in "awsRoleAccessKeyId", "awsRoleSecretAccessKey", "awsRoleSessionToken", "awsRoleExternalId":
        if option in jaas:
            raise ConfigurationError("%s is not supported; put it in an AWS profile and set awsProfileName" % option)
    return sasl.MskIam(None, jaas.get("awsProfileName"), jaas.get("awsRoleArn"), jaas.get("awsRoleSessionName", "kiel"))


def _jaas_options(text):
    # type: (Optional[str]) -> Dict[str, str]
    """Return the options of the login module in ``sasl.jaas.config``."""
    if text is None:
        return {}
    code = _JAAS_COMMENT.sub(lambda match: match.group(1) or " ", text).strip()
    if code != text and not code.endswith(";"):
        raise ConfigurationError(
            "sasl.jaas.config must end with a semicolon outside comments; a // comment includes all continued lines, "
            "so use /* ... */"
        )
    entry = _JAAS_ENTRY.match(code)
    if entry is None:
        raise ConfigurationError(
            'sasl.jaas.config must be one entry of the form LoginModule required name="value" ...; '
            "end each continued line with a backslash"
        )
    return {_unquote(name): _unquote(value) for name, value in re.findall(_JAAS_OPTION, entry.group(1))}


def _unquote(value):
    # type: (str) -> str
    """Decode a quoted string like Java's StreamTokenizer, which Kafka uses for JAAS entries."""

    def unescape(match):
        # type: (Match[str]) -> str
        octal, character = match.groups()
        return six.unichr(int(octal, 8)) if octal else _JAAS_ESCAPES.get(character, character)

    return re.sub(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))", unescape, value[1:-1]) if value[0] in "\"'" else value
