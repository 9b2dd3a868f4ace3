"""Real Kafkas with TLS, SASL and an authorizer: one broker each, with a listener for every kind of security."""
import base64
import json
import os
import time

import pytest

from kiel import sasl
from tests.support import certificates, process
from tests.support.kafka import JVM, KafkaServers, free_ports
from tests.support.old_kafka import OldKafka
from tests.support.secrets import PASSWORD, TOKEN_HEADER

# {listener: Kafka's security protocol}, beside PLAINTEXT, where nobody is asked who he is
LISTENERS = {"SSL": "SSL", "SASL_PLAINTEXT": "SASL_PLAINTEXT", "SASL_SSL": "SASL_SSL"}
# Those that have settings of their own, which Kafka 0.10.2 can't: MUTUAL wants the client's certificate, and the others
# show one that has expired, and one that is for another host.
SPECIAL = {"MUTUAL": "SSL", "EXPIRED": "SSL", "ELSEWHERE": "SSL"}
# These users all have the same password. May do everything, and so may who shows the certificate of that name.
USER = "clerk"
# Gets in, and then may do nothing.
OUTSIDER = "outsider"
# May write to every topic, and do nothing else.
WRITER = "writer"
# Tests grant the first only topic and group ACLs, and the second only cluster ACLs.
TENANT, OPERATOR = "tenant", "operator"
# The password of the superuser "$ConnectionString", in the format of Azure Event Hubs
CONNECTION_STRING = "Endpoint=sb://localhost/;SharedAccessKeyName=test;SharedAccessKey=%s=" % PASSWORD
# The broker's principal in Kerberos
SERVICE = "kafka/localhost"
SCRAM = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
# What a session with SASL lasts, on a Kafka that ends them (2.2 and later)
SESSION_MS = 3000
AUTHORIZERS = {
    "0.10.2.2": "kafka.security.auth.SimpleAclAuthorizer",
    "2.8.2": "kafka.security.authorizer.AclAuthorizer",
    "4.4.0": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
}
OLD = ("2.8.2", "0.10.2.2")
ONLY_LATEST = pytest.mark.parametrize("secured_kafka", ["4.4.0"], indirect=True)
ACL = ["--add", "--allow-principal", "User:" + WRITER, "--operation", "Write", "--topic", "*"]
JAAS = """\
KafkaServer {
  org.apache.kafka.common.security.plain.PlainLoginModule required %s;
  org.apache.kafka.common.security.scram.ScramLoginModule required;
%s};
"""
KERBEROS = """\
  com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="%s" principal="%s";
"""
OAUTH = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=x;"


class Security(object):
    """What makes a Kafka of `version` a secured one: its settings, and the files that they name.

    `authority` is the certificates.Authority that the broker's are of, and that it trusts. `certificate` is which one
    it shows where a listener has none of its own: "server", "expired" or "elsewhere". With `kdc`, a kerberos.Kdc, it
    has GSSAPI too.
    """

    def __init__(self, version, authority, certificate="server", kdc=None):
        self.version, self.authority = version, authority
        is_old = version == "0.10.2.2"
        self.mechanisms = ["PLAIN"] + SCRAM + ([] if is_old else ["OAUTHBEARER"]) + (["GSSAPI"] if kdc else [])
        self.listeners = LISTENERS if is_old else dict(LISTENERS, **SPECIAL)
        self.ports = dict(zip(self.listeners, free_ports(len(self.listeners))))
        self._certificate, self._kdc = certificate, kdc
        self._trust_store = authority.trust_store()
        self._stores = {
            "server": _store(authority.issue("server")),
            "expired": _store(authority.issue("expired", expired=True)),
            "elsewhere": _store(authority.issue("elsewhere", hosts=["kafka.example"])),
        }

    def brokers(self, listener):
        """The addresses to begin with, as clients take them."""
        return ["localhost:%d" % self.ports[listener]]

    def options(self, listener, mechanism=None):
        """What any client of kiel's takes to work through the listener; `mechanism` is a kiel.sasl.Mechanism."""
        options = {"brokers": self.brokers(listener), "sasl": mechanism}
        if self.listeners[listener].endswith("SSL"):
            options["ssl_options"] = {"ca_certs": self.authority.path}
        if listener == "MUTUAL":
            options["ssl_options"]["certfile"] = self.authority.issue(USER)
        return options

    @property
    def jvm(self):
        path = os.path.join(self.authority.directory, "jaas.conf")
        users = " ".join('user_%s="%s"' % (name, PASSWORD) for name in (USER, OUTSIDER, WRITER, TENANT, OPERATOR))
        users += ' user_$ConnectionString="%s"' % CONNECTION_STRING
        options, kerberos = ["-Djava.security.auth.login.config=" + path], ""
        if self._kdc is not None:
            options.append("-Djava.security.krb5.conf=" + self._kdc.config)
            kerberos = KERBEROS % (self._kdc.keytab(SERVICE), SERVICE)
        with open(path, "w") as target:
            target.write(JAAS % (users, kerberos))
        return JVM + options

    def settings(self, settings):
        """What the `settings` of a Kafka with a PLAINTEXT listener become with all the others, on free ports."""
        plain = settings["listeners"].split(",")[0]
        added = sorted(self.ports.items())
        secured = {
            "listeners": ",".join([settings["listeners"]] + ["%s://127.0.0.1:%d" % each for each in added]),
            "advertised.listeners": ",".join([plain] + ["%s://localhost:%d" % each for each in added]),
            "listener.security.protocol.map": ",".join(
                ["PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT"]
                + ["%s:%s" % each for each in self.listeners.items()]
            ),
            # Users have the same names as without Kerberos.
            "sasl.kerberos.principal.to.local.rules": "RULE:[1:$1]",
            "sasl.kerberos.service.name": SERVICE.split("/")[0],
            "sasl.enabled.mechanisms": ",".join(self.mechanisms),
            "connections.max.reauth.ms": SESSION_MS,
            "authorizer.class.name": AUTHORIZERS[self.version],
            "super.users": "User:ANONYMOUS;User:$ConnectionString;User:%s;User:CN=%s" % (USER, USER),
            "auto.create.topics.enable": "true",
            "num.partitions": 2,
            "ssl.truststore.location": self._trust_store,
            "ssl.truststore.type": "PKCS12",
            "ssl.truststore.password": certificates.STORE_PASSWORD,
            "ssl.keystore.location": self._stores[self._certificate],
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.password": certificates.STORE_PASSWORD,
            "ssl.key.password": certificates.STORE_PASSWORD,
            # Who shows a certificate has a name there; who doesn't is ANONYMOUS.
            "ssl.client.auth": "requested",
            "listener.name.mutual.ssl.client.auth": "required",
            "listener.name.expired.ssl.keystore.location": self._stores["expired"],
            "listener.name.elsewhere.ssl.keystore.location": self._stores["elsewhere"],
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": OAUTH,
            "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config": OAUTH,
        }
        return dict(settings, **secured)


class SecuredServers(KafkaServers):
    """Kafka 4.4, which keeps its users itself."""

    def __init__(self, security):
        users = ["--add-scram=%s=[name=%s,password=%s]" % (name, USER, PASSWORD) for name in SCRAM]
        super(SecuredServers, self).__init__(security.version, jvm=security.jvm, storage=users)
        self.security = security

    def let_in(self):
        """Tell it what users may do."""
        self.tool("org.apache.kafka.tools.AclCommand", ACL)

    def _settings(self, broker_id):
        return self.security.settings(super(SecuredServers, self)._settings(broker_id))


class OldSecuredKafka(OldKafka):
    """A Kafka that has its users in ZooKeeper."""

    def __init__(self, security, zookeeper):
        super(OldSecuredKafka, self).__init__(security.version, zookeeper, jvm=security.jvm)
        self.security = security

    def let_in(self):
        """Tell it of its users, and what they may do."""
        secrets = ",".join("%s=[password=%s]" % (name, PASSWORD) for name in SCRAM)
        change = ["--alter", "--add-config", secrets, "--entity-type", "users", "--entity-name", USER]
        self._tool("kafka.admin.ConfigCommand", "--zookeeper", self.zookeeper, *change)
        self._tool("kafka.admin.AclCommand", "--authorizer-properties", "zookeeper.connect=" + self.zookeeper, *ACL)

    def _tool(self, class_name, *args):
        process.run(self.java(class_name) + list(args))

    def _settings(self):
        return self.security.settings(super(OldSecuredKafka, self)._settings())


def server(security, zookeeper):
    """A Kafka with this Security, to be entered; an old one keeps its nodes in `zookeeper`."""
    return OldSecuredKafka(security, zookeeper) if security.version in OLD else SecuredServers(security)


def _store(path):
    """The file for Java beside the one that ssl takes."""
    return path.replace(".pem", ".p12")


def mechanism_of(name, username=USER, password=PASSWORD):
    """The kiel.sasl.Mechanism of that name; the password has nothing to do with tokens."""
    if name == "PLAIN":
        return sasl.Plain(username, password)
    if name == "OAUTHBEARER":
        return sasl.OAuthBearer(lambda: token(username))
    if name == "GSSAPI":
        return sasl.GSSAPI()
    return sasl.Scram(username, password, mechanism=name)


def token(username):
    """One that nobody has signed, as Kafka's own example of a server takes it; it holds for a minute."""
    now = int(time.time())
    claims = {"sub": username, "iat": now, "exp": now + 60}
    body = base64.urlsafe_b64encode(json.dumps(claims).encode("ascii")).rstrip(b"=").decode("ascii")
    return "%s.%s." % (TOKEN_HEADER, body)
