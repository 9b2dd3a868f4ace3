"""The command line against a real broker with SASL_SSL and an authorizer."""

import json

import pytest

from tests.cli import conftest
from tests.support.commands import eventually
from tests.support.secrets import PASSWORD

ini = conftest.ini
parser = conftest.parser
kiel_cli = conftest.kiel_cli

pytestmark = pytest.mark.parametrize("secured_kafka", ["4.4.0"], indirect=True)

PROPERTIES = """\
bootstrap.servers=%s
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=%s
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
    username="cli-tenant" password="%s";
"""


@pytest.fixture
def superuser(secured_kafka, kiel_cli):
    return lambda line: kiel_cli(secured_kafka, *line.split())


def test_cli_works_with_command_config_and_only_topic_and_group_acls(
    secured_kafka, superuser, kiel_cli, ini, monkeypatch, tmpdir
):
    security = secured_kafka.security
    path = tmpdir.join("client.properties")
    (address,) = security.brokers("SASL_SSL")
    path.write(PROPERTIES % (address, security.authority.path, PASSWORD))
    secured_kafka.create_topic("cli-tenant")
    monkeypatch.setenv("KIEL_NEW_PASSWORD", PASSWORD)
    assert superuser("users set-password cli-tenant")[0] == 0
    grant = "acls add --principal User:cli-tenant --name cli-tenant --operation Read "
    assert superuser(grant + "--operation Write --resource topic")[0] == superuser(grant + "--resource group")[0] == 0
    eventually(lambda: len(json.loads(superuser("acls list --principal User:cli-tenant --json")[1])) == 3)

    for line, expected in (
        ("doctor", "All brokers are usable"),
        ("cluster describe", "localhost"),
        ("produce cli-tenant", "1 record sent"),
        ("consume cli-tenant --group cli-tenant --from earliest -e", "hello"),
        ("groups lag cli-tenant", "cli-tenant"),
    ):
        status, out, err = kiel_cli(None, "--command-config", path, *line.split(), data=b"hello\n")
        assert (status, err) == (0, "") and expected in out

    assert "set --ca " in kiel_cli(None, "-b", address, "--tls", "topics", "list")[2]
    ini.write('[DEFAULT]\nsasl-mechanism = scram-sha-256\nusername = cli-tenant\npassword = "%s"\n' % PASSWORD)
    assert "quotes" in kiel_cli(None, "-b", address, "--ca", security.authority.path, "topics", "list")[2]


def test_acl_removal_reports_deny_and_prefixed_rules(superuser):
    def rules(action):
        found = json.loads(superuser("acls %s %s --json" % (action, rule))[1])
        return [(each["pattern"], each["host"], each["permission"]) for each in found]

    rule = "--principal User:cli-bob --operation read --resource topic --name cli-orders"
    for variation in ("", "--permission deny", "--pattern prefixed", "--host 127.0.0.2"):
        assert superuser("acls add %s %s" % (rule, variation))[0] == 0
    eventually(lambda: len(rules("list")) == 4)
    status, _, err = superuser("acls remove " + rule)
    assert status == 1 and all(text in err for text in ("DENY rule", "prefixed rule", "--exact", "--yes"))
    assert rules("remove --exact --yes") == [("literal", "*", "allow")]
    eventually(lambda: len(rules("list")) == 3)
    assert len(rules("remove --yes")) == 3
