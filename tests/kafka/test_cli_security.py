"""The command line against a real broker with SASL_SSL and an authorizer."""

import json

import pytest

from kiel.protocol.coordinator import TRANSACTION, GroupCoordinatorRequest
from tests.cli import conftest
from tests.support.commands import printed_commands
from tests.support.hanging_transactions import without_verification, write_in_transaction
from tests.support.secrets import PASSWORD
from tests.support.waiting import block_until
from tests.testing.scenarios.raw_requests import initialize, repeat
from tests.testing.wire import Wire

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
    block_until(
        lambda: len(json.loads(superuser("acls list --principal User:cli-tenant --json")[1])) == 3, interval=0.2
    )

    for line, expected in (
        ("doctor", "All brokers are usable"),
        ("cluster describe", "localhost"),
        ("produce cli-tenant", "1 record sent"),
        ("consume cli-tenant --group cli-tenant --from earliest -e", "hello"),
        ("groups lag cli-tenant", "cli-tenant"),
    ):
        status, out, err = kiel_cli(None, "--command-config", path, *line.split(), data=b"hello\n")
        assert (status, err) == (0, "") and expected in out

    describe = "acls add --principal User:cli-tenant --operation Describe --resource cluster --name kafka-cluster"
    assert superuser(describe)[0] == 0
    block_until(lambda: kiel_cli(None, "--command-config", path, "acls", "list")[0] == 0, interval=0.2)
    status, _, err = kiel_cli(None, "--command-config", path, "acls", "remove", "--name", "cli-tenant", "--yes")
    assert status == 1 and "CLUSTER_AUTHORIZATION_FAILED" in err and not printed_commands(err)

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
    block_until(lambda: len(rules("list")) == 4, interval=0.2)
    status, _, err = superuser("acls remove " + rule)
    assert status == 1 and all(text in err for text in ("DENY rule", "prefixed rule", "--exact", "--yes"))
    assert rules("remove --exact --yes") == [("literal", "*", "allow")]
    block_until(lambda: len(rules("list")) == 3, interval=0.2)
    assert len(rules("remove --yes")) == 3


def test_printed_undo_commands_restore_acls(secured_kafka, superuser, kiel_cli):
    def rules():
        return json.loads(superuser("acls list --principal User:cli-undo --json")[1])

    rule = "--principal User:cli-undo --resource topic --name=-orders* --operation read"
    for variation in ("", "--permission deny --pattern prefixed --host 127.0.0.2"):
        assert superuser("acls add %s %s" % (rule, variation))[0] == 0
    block_until(lambda: len(rules()) == 2, interval=0.2)
    original = rules()
    for line, count, flags in ("add %s --operation write", 3, ["--yes"]), ("remove %s --yes", 0, []):
        err = superuser("acls " + line % rule)[2]
        block_until(lambda count=count: len(rules()) == count, interval=0.2)
        for words in printed_commands(err):
            assert kiel_cli(secured_kafka, *words, *flags)[0] == 0
        block_until(lambda: rules() == original, interval=0.2)


def test_hanging_transaction_commands_need_their_documented_acls(
    secured_kafka, superuser, kiel_cli, monkeypatch, tmpdir
):
    security = secured_kafka.security
    path = tmpdir.join("client.properties")
    text = PROPERTIES.replace("cli-tenant", "cli-operator")
    path.write(text % (security.brokers("SASL_SSL")[0], security.authority.path, PASSWORD))
    monkeypatch.setenv("KIEL_NEW_PASSWORD", PASSWORD)
    assert superuser("users set-password cli-operator")[0] == 0
    secured_kafka.create_topic("cli-hanging", 2)
    with without_verification(secured_kafka.bootstrap), Wire(secured_kafka.bootstrap[0]) as wire:
        repeat(lambda: wire.ask(GroupCoordinatorRequest(coordinator_key="cli", key_type=TRANSACTION), 2))
        write_in_transaction(wire, "cli-hanging", initialize(wire, "cli-late"))
        write_in_transaction(wire, "cli-hanging", initialize(wire, "cli-healthy"), 1, version=12)

    def abort(partition):
        line = "transactions abort --topic cli-hanging -p %d --start-offset 0 --yes" % partition
        return kiel_cli(None, "--command-config", path, *line.split())

    grant = "acls add --principal User:cli-operator "
    superuser(grant + "--operation read --resource topic --name cli-hanging")
    # The healthy transaction's id is hidden, which must not make it look like a hanging one.
    block_until(lambda: "Describe on all transactional ids" in abort(1)[2], interval=0.2)
    superuser(grant + "--operation describe --resource transactional-id --name *")
    block_until(lambda: "no hanging transaction" in abort(1)[2], interval=0.2)
    assert "CLUSTER_AUTHORIZATION_FAILED" in abort(0)[2]
    superuser(grant + "--operation cluster-action --resource cluster")
    block_until(lambda: abort(0)[:2] == (0, "cli-hanging[0] at offset 0: transaction aborted\n"), interval=0.2)
