"""Converts ``sasl.*`` properties to a SASL mechanism."""

from kiel import sasl
from kiel.exc import ConfigurationError
from kiel.properties import oauth
from kiel.properties.jaas import parse_options
lazy from kiel.properties.property_file import PropertyFile

_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "GSSAPI", "OAUTHBEARER", "AWS_MSK_IAM")
_CALLBACK_HANDLERS = ("sasl.login.callback.handler.class", "sasl.client.callback.handler.class")
_CUSTOM_SASL = "pass a mechanism from kiel.sasl as sasl="


def mechanism(source: PropertyFile) -> sasl.Mechanism:
    name = source.take_choice(dict(zip(_MECHANISMS, _MECHANISMS)), "sasl.mechanism", "sasl.mechanisms")
    jaas = parse_options(source.take("sasl.jaas.config"))
    handlers = [source.unused.get(each, "") for each in _CALLBACK_HANDLERS]
    if name == "AWS_MSK_IAM" or (name == "OAUTHBEARER" and any("amazon.msk.auth.iam." in each for each in handlers)):
        source.take(*_CALLBACK_HANDLERS)
        return _msk_iam(jaas)
    if name == "OAUTHBEARER" and source.unused.get(_CALLBACK_HANDLERS[0]) in oauth.LOGIN_HANDLERS:
        source.take(_CALLBACK_HANDLERS[0])
    for each in _CALLBACK_HANDLERS + ("sasl.login.class",):
        source.refuse(each, _CUSTOM_SASL)
    if name == "OAUTHBEARER":
        return oauth.mechanism(source, jaas)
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


def _msk_iam(jaas: dict[str, str]) -> sasl.Mechanism:
    for option in "awsRoleAccessKeyId", "awsRoleSecretAccessKey", "awsRoleSessionToken", "awsRoleExternalId":
        if option in jaas:
            raise ConfigurationError("%s is not supported; put it in an AWS profile and set awsProfileName" % option)
    return sasl.MskIam(None, jaas.get("awsProfileName"), jaas.get("awsRoleArn"), jaas.get("awsRoleSessionName", "kiel"))
