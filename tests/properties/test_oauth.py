"""OAuth properties in the spellings of Java's client, librdkafka and Strimzi."""

import pytest
from tornado import gen

import kiel
from kiel import sasl
from tests.support.certificates import Authority, server_context
from tests.support.exchanges import run
from tests.support.loop import on_loop
from tests.support.secrets import PASSWORD, TOKEN_HEADER, found_in
from tests.support.token_issuer import HANG, TokenIssuer, parse_login
from tests.support.waiting import failure

OAUTH = "bootstrap.servers=a:1\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
PACKAGE = "org.apache.kafka.common.security.oauthbearer."
HANDLER = "sasl.login.callback.handler.class="
STRIMZI = HANDLER + "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler\n"
ENDPOINT = "*.token.endpoint.url=URL\n"
SECRET = "*.client.id=billing\n*.client.secret=%s\n" % PASSWORD
EXTENSIONS = {"logicalCluster": "lkc-1", "identityPoolId": "a=b,c"}


def jaas(options):
    return "sasl.jaas.config=%sOAuthBearerLoginModule required %s;\n" % (PACKAGE, options)


def expand(text, url="http://127.0.0.1:1/token"):
    return OAUTH + text.replace("*", "sasl.oauthbearer").replace("URL", url).replace("HOST", url.partition("//")[2])


@gen.coroutine
def log_in(mechanism):
    """Return the token and the extensions that the mechanism sends."""
    sent = yield run(mechanism.exchange("broker"), lambda number, sent: b"")
    raise gen.Return(parse_login(sent[0]))


JAVA_EXTENSIONS = 'extension_logicalCluster="lkc-1" extension_identityPoolId="a=b,c"'
SPELLINGS = {
    "java jaas": (
        HANDLER + PACKAGE + "secured.OAuthBearerLoginCallbackHandler\n" + ENDPOINT,
        jaas('clientId="billing" clientSecret="a+b" scope="kafka" ' + JAVA_EXTENSIONS),
        "billing:a+b",
    ),
    "java properties": (
        HANDLER + PACKAGE + "OAuthBearerLoginCallbackHandler\n" + ENDPOINT + "*.header.urlencode=true\n*.scope=kafka\n"
        "*.client.credentials.client.id=billing\n*.client.credentials.client.secret=a+b\n"
        "*.jwt.retriever.class=" + PACKAGE + "ClientCredentialsJwtRetriever\n",
        jaas('clientId="old" clientSecret="old" scope="old" ' + JAVA_EXTENSIONS),
        "billing:a%2Bb",
    ),
    "librdkafka": (
        "*.method=OIDC\n*.token.endpoint.url=HOST\n*.client.id=billing\n*.client.secret=a+\\b\n*.scope=kafka\n",
        "*.grant.type=client_credentials\n*.extensions=logicalCluster=lkc-1, identityPoolId=a=b\\,c",
        "billing:a+\\b",
    ),
    "strimzi": (
        STRIMZI,
        jaas(
            'oauth.token.endpoint.uri="URL" oauth.client.id="billing" oauth.client.secret="a+b" oauth.scope="kafka" '
            + JAVA_EXTENSIONS.replace("extension_", "oauth.sasl.extension.")
        ),
        "billing:a%2Bb",
    ),
}


@pytest.mark.parametrize("name", sorted(SPELLINGS))
@on_loop()
def test_client_secret_scope_and_extensions_are_used(load, name):
    first, second, credentials = SPELLINGS[name]
    with TokenIssuer() as issuer:
        issuer.credentials = credentials
        assert (yield log_in(load(expand(first + second, issuer.url))["sasl"])) == (issuer.tokens[0], EXTENSIONS)
    assert issuer.requests == [("/token", credentials, {"grant_type": "client_credentials", "scope": "kafka"})]


@pytest.mark.parametrize(
    "text, others",
    [
        (ENDPOINT + "*.assertion.file=~/jwt\n*.client.credentials.client.id=a", {"client_id": "a"}),
        (jaas('oauth.token.endpoint.uri="URL" oauth.client.assertion.location="~/jwt"'), {}),
        (jaas('oauth.token.endpoint.uri="URL" oauth.client.assertion=a.b.c oauth.audience=k'), {"audience": "k"}),
    ],
    ids=["java", "strimzi file", "strimzi inline"],
)
@on_loop()
def test_client_assertion_is_sent(load, tmpdir, text, others):
    tmpdir.join("jwt").write("a.b.c")
    with TokenIssuer() as issuer:
        yield log_in(load(expand(text, issuer.url))["sasl"])
    form = issuer.requests[0].form
    assert form.pop("client_assertion_type").endswith(":jwt-bearer")
    assert form == dict(others, grant_type="client_credentials", client_assertion="a.b.c")


@on_loop()
def test_ready_token_needs_no_issuer(load, tmpdir):
    path = tmpdir.join("my token")
    path.write("a.b.c\n")
    for text in (
        "*.token.endpoint.url=file://" + str(path).replace(" ", "%20"),
        "*.token.endpoint.url=file:%s" % path,
        jaas('oauth.access.token.location="%s"' % path),
        jaas('oauth.access.token="a.b.c"'),
    ):
        assert (yield log_in(load(OAUTH + text.replace("*", "sasl.oauthbearer"))["sasl"])) == ("a.b.c", {})


@pytest.mark.parametrize(
    "text",
    [
        "https.ca.location=~/ca.pem",
        jaas('ssl.truststore.location="~/ca.pem" ssl.truststore.type=PEM'),
        jaas('oauth.ssl.truststore.location="~/ca.pem" oauth.ssl.truststore.type=PEM'),
    ],
    ids=["librdkafka", "java", "strimzi"],
)
@on_loop()
def test_issuer_has_its_own_ca(load, tmpdir, text):
    with TokenIssuer(ssl_context=server_context(Authority(str(tmpdir), "ca").issue("issuer"))) as issuer:
        yield log_in(load(expand(ENDPOINT + SECRET + text, issuer.url.replace("127.0.0.1", "localhost")))["sasl"])
    assert len(issuer.tokens) == 1


@on_loop()
def test_disabled_broker_verification_does_not_apply_to_the_issuer(load, tmpdir, logbook):
    text = ENDPOINT + SECRET + "security.protocol=SASL_SSL\nenable.ssl.certificate.verification=false"
    with TokenIssuer(ssl_context=server_context(Authority(str(tmpdir)).issue("issuer"))) as issuer:
        error = yield failure(log_in(load(expand(text, issuer.url))["sasl"]))
    assert "cannot verify the certificate" in error.reason and error.permanent
    logbook.allow_tls_failures()


@pytest.mark.parametrize("text", ["sasl.login.read.timeout.ms=50", jaas("oauth.read.timeout.seconds=0.05")])
@on_loop()
def test_read_timeout_limits_the_token_request(load, text):
    with TokenIssuer() as issuer:
        issuer.reply = HANG
        error = yield failure(log_in(load(expand(ENDPOINT + SECRET + text, issuer.url))["sasl"]))
    assert "timed out after 0.05 s" in error.reason


@pytest.mark.parametrize(
    "text, hint",
    [
        (jaas("unsecuredLoginStringClaim_sub=a"), "requires sasl.oauthbearer.token.endpoint.url"),
        (ENDPOINT, "requires sasl.oauthbearer.client.credentials.client.id"),
        (SECRET + "*.token.endpoint.url=" + PASSWORD, "token endpoint must be"),
        ("*.token.endpoint.url=file://host/token", "file:///PATH"),
        (HANDLER + "com.example.Handler\n" + ENDPOINT + SECRET, "handler.class is not supported"),
        (ENDPOINT + "*.jwt.retriever.class=" + PACKAGE + "JwtBearerJwtRetriever", "JWT bearer grant"),
        (ENDPOINT + "*.grant.type=urn:ietf:params:oauth:grant-type:jwt-bearer", "JWT bearer grant"),
        (ENDPOINT + SECRET + "*.jwt.retriever.class=com.example.Retriever", "jwt.retriever.class"),
        (ENDPOINT + SECRET + "*.metadata.authentication.type=azure_imds", "metadata.authentication.type"),
        (ENDPOINT + SECRET + "*.assertion.claim.iss=a", "signing assertions"),
        (ENDPOINT + "*.assertion.private.key.file=a", "signing assertions"),
        (ENDPOINT + SECRET + jaas("oauth.refresh.token=" + PASSWORD), "refresh token grant"),
        (ENDPOINT + SECRET + jaas("oauth.password.grant.password=" + PASSWORD), "password grant"),
        (ENDPOINT + SECRET + "*.extensions=" + PASSWORD, "NAME=VALUE"),
        (ENDPOINT + SECRET + "*.extensions=a_b=c", "only letters"),
        (ENDPOINT + SECRET + "*.extensions=a=b\n" + jaas("extension_a=c"), "two different values"),
        (
            SECRET + "*.token.endpoint.url=https://localhost/\n" + jaas("ssl.truststore.location=a.p12"),
            "TLS for the token endpoint",
        ),
    ],
    ids=lambda value: "",
)
def test_unsupported_or_invalid_setup_is_refused_by_name(load, text, hint):
    with pytest.raises(kiel.ConfigurationError, match="client.properties.*" + hint) as raised:
        load(expand(text))
    assert found_in(str(raised.value)) == []


def test_warning_names_unused_jaas_options(load, logbook):
    load(expand(ENDPOINT + SECRET + jaas("oauth.username.claim=a %s=b" % TOKEN_HEADER)))
    logbook.expect("an unknown option in sasl.jaas.config, oauth.username.claim in sasl.jaas.config")


def test_warning_names_extensions_that_an_override_does_not_send(load, logbook):
    text = expand(jaas(JAVA_EXTENSIONS))
    load(text, sasl=sasl.OAuthBearer(str, EXTENSIONS))
    assert logbook.lines() == []
    load(text, sasl=sasl.OAuthBearer(str, {"logicalCluster": "lkc-2"}))
    logbook.expect("does not send the file's SASL extensions: identityPoolId")
    load(expand(jaas('extension_a="')), sasl=sasl.OAuthBearer(str))
    logbook.expect("SASL extensions: (malformed)")
