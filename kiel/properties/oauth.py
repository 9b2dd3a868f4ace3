"""Converts the OAuth properties of Java's client, librdkafka and Strimzi to an OAUTHBEARER mechanism."""

import re
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from kiel import sasl
from kiel.exc import ConfigurationError
from kiel.properties import tls
from kiel.properties.jaas import parse_options
from kiel.properties.property_file import Properties
from kiel.sasl.token_sources import ASSERTION_TYPE
from kiel.settings import BOOLEANS

_JAVA_PACKAGE = "org.apache.kafka.common.security.oauthbearer."
LOGIN_HANDLERS = (
    _JAVA_PACKAGE + "OAuthBearerLoginCallbackHandler",
    _JAVA_PACKAGE + "secured.OAuthBearerLoginCallbackHandler",
    "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler",
)
_RETRIEVERS = [_JAVA_PACKAGE + name + "JwtRetriever" for name in ("Default", "ClientCredentials", "File")]

_PREFIX = "sasl.oauthbearer."
_JAAS_EXTENSION = re.compile(r"(?:extension_|oauth\.sasl\.extension\.)(.*)", re.DOTALL)
# Only such names are logged. Anything else may be part of a secret with a misplaced quote.
_JAAS_NAME = re.compile(r"(oauth|ssl)(\.[a-z]+)+\Z|(client|scope|unsecuredLogin)[A-Za-z_]*\Z")

_OWN_PROVIDER = "pass sasl=kiel.sasl.OAuthBearer(token_provider)"
# {Strimzi's JAAS option: grant}
_OTHER_GRANTS = {
    "oauth.refresh.token": "refresh token",
    "oauth.refresh.token.location": "refresh token",
    "oauth.password.grant.username": "password",
    "oauth.password.grant.password": "password",
}


def mechanism(source: Properties, jaas_options: dict[str, str]) -> sasl.OAuthBearer:
    """Return the mechanism. The JAAS options that it does not use join the unused properties of `source`."""
    jaas = Properties(jaas_options)
    extensions = _take_extensions(source, jaas)
    found = sasl.OAuthBearer(_provider(source, jaas), extensions)
    for name, value in jaas.unused.items():
        if value:
            source.unused_options.append(name if _JAAS_NAME.match(name) else None)
    return found


def extensions_of(source: Properties) -> dict[str, str]:
    """Return the file's SASL extensions, without marking any property as used."""
    text = source.unused.get("sasl.jaas.config", "")
    # An entry without extensions need not be valid, because the caller may replace its mechanism.
    jaas = Properties(parse_options(text) if _JAAS_EXTENSION.search(text) else {})
    return _take_extensions(Properties(source.unused), jaas)


def declared_extensions(source: Properties) -> set[str]:
    """Return the names of the file's SASL extensions for a log message, even if their properties are malformed."""
    try:
        return {name if re.match(r"[A-Za-z]+\Z", name) else "(malformed)" for name in extensions_of(source)}
    except ConfigurationError:
        return {"(malformed)"}


def _take_extensions(source: Properties, jaas: Properties) -> dict[str, str]:
    matches = [_JAAS_EXTENSION.match(name) for name in jaas.unused]
    pairs = [[match.group(1), jaas.unused.pop(match.group())] for match in matches if match]
    # librdkafka allows a comma in a value after a backslash.
    items = re.split(r"(?<!\\),", source.take(_PREFIX + "extensions") or "")
    pairs += [[part.strip() for part in item.replace("\\,", ",").split("=", 1)] for item in items if item.strip()]
    if any(len(pair) != 2 for pair in pairs):
        raise ConfigurationError("sasl.oauthbearer.extensions must have the form NAME=VALUE,NAME=VALUE")
    extensions = {name: value for name, value in pairs}
    if any(extensions[name] != value for name, value in pairs):
        raise ConfigurationError("a SASL extension has two different values; remove one")
    return extensions


def _provider(source: Properties, jaas: Properties) -> Any:
    token_file = jaas.take("oauth.access.token.location")
    if token_file is not None:
        return sasl.TokenProvider(token_file=token_file)
    token = jaas.take("oauth.access.token")
    if token is not None:
        return lambda: token
    _refuse_other_grants(source, jaas)
    is_strimzi = bool(jaas.unused.get("oauth.token.endpoint.uri"))
    url = jaas.take("oauth.token.endpoint.uri") or source.take(_PREFIX + "token.endpoint.url")
    if url is None:
        raise ConfigurationError(
            "OAUTHBEARER requires sasl.oauthbearer.token.endpoint.url, or oauth.token.endpoint.uri in "
            "sasl.jaas.config; set one, or " + _OWN_PROVIDER
        )
    if url.startswith("file:"):
        return sasl.TokenProvider(token_file=_path_of(url))
    is_librdkafka = source.take_choice({"default": False, "oidc": True}, _PREFIX + "method")
    if is_librdkafka and "://" not in url:
        url = "http://" + url
    options = _credentials(source, jaas)
    options["scope"] = _first(source.take(_PREFIX + "scope"), jaas.take("scope", "oauth.scope"))
    options["audience"] = jaas.take("oauth.audience")
    options["urlencode"] = bool(source.take_choice(BOOLEANS, _PREFIX + "header.urlencode")) or is_strimzi
    if url.startswith("https:"):
        options["ssl_options"] = _issuer_tls(source, jaas)
    seconds = jaas.take_number("oauth.read.timeout.seconds")
    timeout_ms = source.take_number("sasl.login.read.timeout.ms") or (seconds and 1000 * seconds)
    if timeout_ms:
        options["timeout_ms"] = timeout_ms
    return sasl.TokenProvider(url, **options)


def _refuse_other_grants(source: Properties, jaas: Properties) -> None:
    def refuse(what: str, name: str) -> None:
        raise ConfigurationError("%s (%s) is not supported; %s" % (what, name, _OWN_PROVIDER))

    for name, grant in sorted(_OTHER_GRANTS.items()):
        if jaas.take(name):
            refuse("the %s grant" % grant, name)
    for properties, name, supported in (
        (source, _PREFIX + "grant.type", ["client_credentials"]),
        (source, _PREFIX + "jwt.retriever.class", _RETRIEVERS),
        (source, _PREFIX + "metadata.authentication.type", ["none"]),
        (jaas, "oauth.client.credentials.grant.type", ["client_credentials"]),
        (jaas, "oauth.client.assertion.type", [ASSERTION_TYPE]),
    ):
        value = properties.take(name)
        if value is not None and value not in supported:
            is_jwt_bearer = value.endswith(("grant-type:jwt-bearer", ".JwtBearerJwtRetriever"))
            refuse("the JWT bearer grant" if is_jwt_bearer else "this way to get a token", name)


def _credentials(source: Properties, jaas: Properties) -> dict[str, Any]:
    """Return TokenProvider's arguments for the client. Like Java, prefer an assertion, then signing, then a secret."""
    client_id = _first(
        source.take(_PREFIX + "client.credentials.client.id", _PREFIX + "client.id"),
        jaas.take("clientId", "oauth.client.id"),
    )
    path = _first(source.take(_PREFIX + "assertion.file"), jaas.take("oauth.client.assertion.location"))
    if path is not None:
        return {"client_id": client_id, "assertion_file": path}
    assertion = jaas.take("oauth.client.assertion")
    if assertion is not None:
        return {"client_id": client_id, "assertion": assertion}
    secret = _first(
        source.take(_PREFIX + "client.credentials.client.secret", _PREFIX + "client.secret"),
        jaas.take("clientSecret", "oauth.client.secret"),
    )
    for name in ["assertion.claim.iss"] + (["assertion.private.key.file"] if secret is None else []):
        if source.take(_PREFIX + name):
            raise ConfigurationError(
                "signing assertions (%s) is not supported; put a signed assertion in sasl.oauthbearer.assertion.file"
                % (_PREFIX + name)
            )
    if client_id is None or secret is None:
        raise ConfigurationError(
            "the token endpoint requires sasl.oauthbearer.client.credentials.client.id and .client.secret, "
            "their equivalents, or sasl.oauthbearer.assertion.file"
        )
    return {"client_id": client_id, "client_secret": secret}


def _issuer_tls(source: Properties, jaas: Properties) -> bool | dict[str, Any]:
    """Return ``ssl_options`` for the issuer. The top-level ``ssl.*`` properties apply only to brokers."""
    for name in [name for name in jaas.unused if name.startswith("oauth.ssl.")]:
        jaas.unused[name[len("oauth.") :]] = jaas.unused.pop(name)
    for name in "ca.location", "ca.pem":
        if "https." + name in source.unused:
            jaas.unused["ssl." + name] = source.unused.pop("https." + name)
    try:
        return tls.ssl_options(jaas)
    except ConfigurationError as error:
        raise ConfigurationError("TLS for the token endpoint: %s" % error)


def _path_of(url: str) -> str:
    parts = urlsplit(url)
    if parts.netloc not in ("", "localhost"):
        raise ConfigurationError("a token file's URL must have the form file:///PATH")
    return url2pathname(parts.path)


def _first(*values: str | None) -> str | None:
    """Unlike ``or``, this evaluates all arguments, so that each property counts as used."""
    return next((value for value in values if value is not None), None)
