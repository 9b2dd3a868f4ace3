"""OAuth logins from client.properties, on a real broker that validates signed tokens and requires mutual TLS."""

import asyncio
import json
import time

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

import kiel
from kiel import properties
from tests.support import needs, token_issuer
from tests.support.certificates import STORE_PASSWORD, Authority, server_context
from tests.support.kafka import JVM, KafkaServers, free_ports
from tests.support.secrets import PASSWORD
from tests.support.token_issuer import AUDIENCE, CLIENT_ID, ISSUER, base64url, http, json_part

pytestmark = pytest.mark.slow

PACKAGE = "org.apache.kafka.common.security.oauthbearer."
COMMON = """\
bootstrap.servers=localhost:{port}
security.protocol=SASL_SSL
sasl.mechanism=OAUTHBEARER
ssl.keystore.location={key_store}
ssl.keystore.password={store_password}
"""
TRUST_STORE = "ssl.truststore.location={trust_store}\nssl.truststore.password={store_password}\n"
SPELLINGS = {
    "java": TRUST_STORE
    + """\
sasl.login.callback.handler.class={package}OAuthBearerLoginCallbackHandler
sasl.oauthbearer.token.endpoint.url={url}
sasl.jaas.config={package}OAuthBearerLoginModule required \\
  clientId="{id}" clientSecret="{secret}" scope="kafka" extension_logicalCluster="lkc-1" \\
  ssl.truststore.location="{trust_store}" ssl.truststore.password="{store_password}";
""",
    "librdkafka": """\
ssl.ca.location={ca}
https.ca.location={ca}
sasl.oauthbearer.method=oidc
sasl.oauthbearer.token.endpoint.url={url}
sasl.oauthbearer.client.id={id}
sasl.oauthbearer.client.secret={secret}
sasl.oauthbearer.scope=kafka
sasl.oauthbearer.extensions=logicalCluster=lkc-1
""",
    "strimzi": TRUST_STORE
    + """\
sasl.login.callback.handler.class=io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler
sasl.jaas.config={package}OAuthBearerLoginModule required \\
  oauth.token.endpoint.uri="{url}" oauth.client.id="{id}" oauth.client.secret="{secret}" oauth.scope="kafka" \\
  oauth.sasl.extension.logicalCluster="lkc-1" oauth.ssl.truststore.type="PKCS12" \\
  oauth.ssl.truststore.location="{trust_store}" oauth.ssl.truststore.password="{store_password}";
""",
}


class OAuthKafka(KafkaServers):
    """A broker with a SASL_SSL listener that accepts the tokens of ``sign``."""

    def __init__(self, directory):
        self.directory = directory
        self.authority = Authority(str(directory))
        self.certificate = self.authority.issue("server")
        self.trust_store = self.authority.trust_store()
        self.key_store = self.authority.key_store("client")
        (self.oauth_port,) = free_ports(1)
        self._key = rsa.generate_private_key(65537, 2048)
        modulus = base64url(self._key.public_key().public_numbers().n.to_bytes(256, "big"))
        keys = directory / "jwks.json"
        keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "alg": "RS256", "n": modulus, "e": "AQAB"}]}))
        self._keys_url = "file:%s" % keys
        super().__init__(jvm=JVM + ["-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=" + self._keys_url])

    def sign(self, claims):
        signed = json_part({"alg": "RS256", "kid": "1"}) + "." + json_part(claims)
        return signed + "." + base64url(self._key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))

    def _settings(self, broker_id):
        found = super()._settings(broker_id)
        found["listeners"] += ",SASL_SSL://127.0.0.1:%d" % self.oauth_port
        found["advertised.listeners"] += ",SASL_SSL://localhost:%d" % self.oauth_port
        listener = "listener.name.sasl_ssl."
        handler = PACKAGE + "OAuthBearerValidatorCallbackHandler"
        return {
            **found,
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
            "connections.max.reauth.ms": 3600000,
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "sasl.oauthbearer.jwks.endpoint.url": self._keys_url,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
            "sasl.oauthbearer.expected.issuer": ISSUER,
            "sasl.oauthbearer.clock.skew.seconds": 0,
            listener + "oauthbearer.sasl.jaas.config": PACKAGE + "OAuthBearerLoginModule required;",
            listener + "oauthbearer.sasl.server.callback.handler.class": handler,
            listener + "ssl.client.auth": "required",
            "ssl.keystore.location": self.certificate.replace(".pem", ".p12"),
            "ssl.keystore.password": STORE_PASSWORD,
            "ssl.truststore.location": self.trust_store,
            "ssl.truststore.password": STORE_PASSWORD,
        }

    def properties_file(self, spelling, issuer):
        names = dict(port=self.oauth_port, ca=self.authority.path, package=PACKAGE, id=CLIENT_ID, secret=PASSWORD)
        names.update(key_store=self.key_store, trust_store=self.trust_store, store_password=STORE_PASSWORD)
        path = self.directory / "client.properties"
        path.write_text((COMMON + SPELLINGS[spelling]).format(url=issuer.url, **names))
        return path


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    needs.kafka()
    with OAuthKafka(tmp_path_factory.mktemp("oauth")) as server:
        yield server


@pytest.fixture
def issuer(broker):
    with token_issuer.in_thread(ssl_context=server_context(broker.certificate), sign=broker.sign) as running:
        yield running


@pytest.mark.parametrize("spelling", sorted(SPELLINGS))
def test_blocking_producer_and_table_log_in_from_properties(broker, issuer, spelling):
    broker.create_topic(spelling)
    path = broker.properties_file(spelling, issuer)
    with kiel.BlockingProducer(**properties.load(path, kiel.BlockingProducer)) as producer:
        producer.produce(spelling, 4, key="tea").result()

    async def read():
        async with kiel.Table(**properties.load(path, kiel.Table, topic=spelling)) as table:
            return dict(table)

    assert asyncio.run(read()) == {"tea": 4}
    assert [each.form["scope"] for each in issuer.requests] == ["kafka"] * 2


def test_rejected_token_is_discarded(broker, issuer, logbook):
    settings = properties.load(broker.properties_file("java", issuer))
    issuer.reply = http(200, {"access_token": broker.sign({"aud": "another"}), "expires_in": 3600})

    async def connect():
        async with kiel.Producer(**settings):
            pass

    with pytest.raises(kiel.AuthenticationError, match="invalid_token"):
        asyncio.run(connect())
    issuer.reply = None
    asyncio.run(connect())
    assert len(issuer.requests) == 2
    logbook.allow("invalid_token")


def test_producer_continues_through_token_expiry_and_an_issuer_outage(broker, issuer, logbook):
    broker.create_topic("expiry")
    issuer.life = 3
    settings = properties.load(broker.properties_file("java", issuer), kiel.Producer)
    sent = []

    async def produce_until(producer, condition):
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            sent.append(producer.produce("expiry", len(sent)))
            await asyncio.sleep(0.02)

    async def main():
        async with kiel.Producer(**settings) as producer:
            await produce_until(producer, lambda: len(issuer.tokens) >= 3)
            await asyncio.gather(*sent)
            issuer.reply = http(503)
            # Records wait in the buffer once the last token has expired.
            expired = time.monotonic() + issuer.life + 2
            await produce_until(producer, lambda: time.monotonic() > expired)
            sent.append(producer.produce("expiry", len(sent)))
            await asyncio.wait(sent[-1:], timeout=0.5)
            assert not sent[-1].done()
            issuer.reply = None
            assert [each.offset for each in await asyncio.gather(*sent)] == list(range(len(sent)))

    asyncio.run(main())
    for text in "HTTP 503", "invalid_token", "no broker could be reached":
        logbook.allow(text)
