"""``kiel groups skip`` on three real brokers with an authorizer, while the members run in other processes."""

import contextlib
import json
import subprocess
import sys

import pytest

from tests.support import commands, process
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import three_old_brokers
from tests.support.waiting import block_until

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

# Members of either Python version can run this. Record 2 cannot be deserialized, and the handler fails for record 4.
MEMBER = """
import logging, signal, sys
from tornado import gen, ioloop
import kiel

brokers, group, zookeeper = sys.argv[1:]
logging.basicConfig()

def handle(value):
    if value == "bad":
        raise ValueError(value)
    sys.stdout.write("%s\\n" % value)
    sys.stdout.flush()

@gen.coroutine
def main():
    if group == "managed":
        consumer = kiel.ManagedConsumer(brokers, group, ["orders"], session_timeout_ms=30000)
    else:
        consumer = kiel.GroupedConsumer(brokers, group, zookeeper, topics=["orders"], offset_storage=group)
    yield consumer.connect()
    yield kiel.run_until_stopped(None, kiel.consume_until_closed(consumer, "orders", handle), consumer)

ioloop.IOLoop.current().run_sync(main)
"""
MEMBER_PYTHON = sys.executable
VALUES = ["0", "1", "{", "3", '"bad"', "5"]

# Every client is User:ANONYMOUS, and is denied only the resources that have an ACL for someone else.
OPEN_BY_DEFAULT = {"allow.everyone.if.no.acl.found": "true", "num.partitions": 2, "default.replication.factor": 3}

# The controllers can elect a leader only as super users, so they need a principal of their own.
KRAFT_AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:node",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
    "listener.name.controller.plain.sasl.jaas.config": "org.apache.kafka.common.security.plain.PlainLoginModule "
    'required username="node" password="node" user_node="node";',
}


@contextlib.contextmanager
def three_brokers(version, zookeeper):
    """Yield (the brokers' addresses, a function that runs kafka-acls)."""
    if version == "4.4.0":
        with KafkaServers(version, brokers=3, config=dict(OPEN_BY_DEFAULT, **KRAFT_AUTHORIZER)) as servers:
            servers.create_topic("orders", 2, 3)
            yield servers.bootstrap, lambda *words: servers.tool("org.apache.kafka.tools.AclCommand", list(words))
        return
    config = dict(OPEN_BY_DEFAULT, **{"authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer"})
    with three_old_brokers(version, zookeeper.address, config, ["orders"]) as servers:
        connect = "zookeeper.connect=" + servers[0].zookeeper
        acls = servers[0].java("kafka.admin.AclCommand") + ["--authorizer-properties", connect]
        yield [each.bootstrap[0] for each in servers], lambda *words: process.run(acls + list(words))


@pytest.mark.parametrize("version, groups", [("0.9.0.1", "managed kafka zookeeper"), ("4.4.0", "managed kafka")])
def test_skip_needs_only_read_permission_and_survives_a_rebalance(version, groups, zookeeper, tmp_path):
    with three_brokers(version, zookeeper) as (bootstrap, acls), contextlib.ExitStack() as members:
        brokers = ",".join(bootstrap)

        def kiel(line):
            status, out, err = commands.run(tmp_path, [sys.executable, "-m", "kiel", "-b", brokers, *line.split()])
            return status, out.decode(), err

        def start_member(group):
            argv = [MEMBER_PYTHON, "-c", MEMBER, brokers, group, zookeeper.address]
            with open(tmp_path / (group + ".out"), "a") as out, open(tmp_path / (group + ".log"), "a") as log:
                member = subprocess.Popen(argv, stdout=out, stderr=log, env=commands.environment(tmp_path))
            members.enter_context(member)
            members.callback(member.kill)
            return member

        def read(name):
            return (tmp_path / name).read_text()

        def skip(group, offset):
            storage = " --offset-storage zookeeper" if group == "zookeeper" else ""
            return kiel("groups skip %s orders:0=%d --yes%s" % (group, offset, storage))

        (tmp_path / "values").write_text("\n".join(VALUES))
        assert kiel("produce orders %s -p 0" % (tmp_path / "values"))[0] == 0
        acls("--add", "--allow-principal", "User:other", "--operation", "Read", "--group", "managed.kiel-skip")
        for group in groups.split():
            first = start_member(group)
            command = "kiel groups skip %s orders:0=2" % group
            block_until(lambda: command in read(group + ".log"), 90)
            if group == "managed":
                status, _, err = skip(group, 2)
                assert status == 1 and "Read permission on group managed.kiel-skip" in err
                assert all(command in line for line in read(group + ".log").splitlines() if "kiel-skip" in line)
                acls(
                    "--add",
                    "--allow-principal",
                    "User:ANONYMOUS",
                    "--operation",
                    "Read",
                    "--group",
                    "managed.kiel-skip",
                )
            status, out, err = skip(group, 2)
            assert status == 0 and json.loads(out)["value"] == "{", err

            # The partition moves to another member while the command runs.
            second = start_member(group)
            first.terminate()
            status, _, err = skip(group, 4)
            assert status == 0, err
            block_until(lambda: "5" in read(group + ".out"), 60)
            second.terminate()
            assert (first.wait(), second.wait()) == (0, 0), read(group + ".log")
            assert read(group + ".out").split() == ["0", "1", "3", "5"]
        assert "kiel-skip" not in "".join(kiel("groups list")[1:] + kiel("groups lag --topic orders")[1:])
