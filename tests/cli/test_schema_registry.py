"""The Schema Registry in the config file, in searches, in replays and in restores."""

import json

import pytest

from kiel.cli.error_rewriting import with_flags
from kiel.schemas import Avro, Registry
from kiel.testing import EmbeddedRegistry
from tests.support import schema_rules
from tests.support.asyncio_loop import async_test
from tests.support.certificates import Authority, server_context
from tests.support.replays import take_replays
from tests.support.schema_consumers import failure_after
from tests.support.schemas import framed, record

pytestmark = pytest.mark.slow

ORDER = record("Order", id="int")

rules = schema_rules.rules


@pytest.fixture
def run(kiel_cluster, kiel_cli):
    for topic in "orders", "copy":
        kiel_cluster.create_topic(topic, 1)

    def run(line, text=""):
        return kiel_cli(None, "-b", kiel_cluster.bootstrap, *line.split(), data=text.encode())

    return run


@pytest.mark.parametrize(
    "schema, kind, data", [(ORDER, "AVRO", b"\x0e"), ('"int"', "AVRO", b"\x0e"), ({}, "JSON", b"7")]
)
def test_restore_of_decoded_dump_requires_the_registry(run, kiel_cluster, kiel_registry, schema, kind, data):
    for subject in "orders-value", "orders-key", "copy-value", "copy-key":
        encoded = framed(kiel_registry.register(subject, schema, kind), data)
    kiel_cluster.produce("orders", encoded, key=encoded, serializer=bytes)
    flag = " --schema-registry " + kiel_registry.url
    values, both, raw = (
        run("consume orders -e --format json" + each)[1] for each in (flag, flag + " --schema-keys", "")
    )
    for dump, flags, advice in (
        (values, "", "pass --schema-registry URL"),
        (both, flag, "--schema-keys"),
        (raw, flag, "--no-schema-registry"),
        (values, flag + " --schema-keys", "omit --schema-keys"),
    ):
        status, _, err = run("produce copy --restore" + flags, dump)
        assert status == 1 and advice in err
    assert kiel_cluster.records("copy", bytes) == []
    for dump, flags in (values, flag), (both, flag + " --schema-keys"), (raw, ""):
        assert run("produce copy --restore" + flags, dump)[0] == 0
    assert [(each.key, each.value) for each in kiel_cluster.records("copy", bytes)] == [(encoded, encoded)] * 3


def test_search_reports_the_number_of_undecoded_records(run, kiel_cluster, kiel_registry):
    schema_id = kiel_registry.register("orders-value", ORDER)
    for value in framed(schema_id, b"\x0e"), framed(schema_id, b"\x10"), b'{"id": 7}':
        kiel_cluster.produce("orders", value, serializer=bytes)
    status, out, err = run("consume orders -e --where id=7")
    assert (status, out) == (0, '{"id": 7}\n') and "decode 2 record(s)" in err and "--schema-registry" in err
    status, out, err = run("consume orders -e --where id=8 --schema-registry " + kiel_registry.url)
    assert (status, json.loads(out)) == (1, {"id": 8}) and "decode 1 record(s)" in err


def test_replay_filters_decoded_values_and_sends_the_original_bytes(run, kiel_cluster, kiel_registry, monkeypatch):
    monkeypatch.setattr("kiel.schemas.registry.DEFAULT_MISSING_SECONDS", 0.01)
    schema_id = kiel_registry.register("orders-value", ORDER)
    values = [framed(schema_id, b"\x0e"), framed(schema_id, b"\x10"), b"\xff", None, framed(99, b"\x0e")]
    kiel_cluster.create_topic("dlq.shop.orders", 1)
    for offset, value in enumerate(values):
        origin = {"topic": "orders", "partition": "0", "offset": str(offset)}
        headers = {"__dlq.errors." + name: text for name, text in origin.items()}
        kiel_cluster.produce("dlq.shop.orders", value, serializer=bytes, headers=headers)
    kiel_cluster.create_topic("retry.shop.orders.0s", 1)
    take_replays(kiel_cluster.brokers, "shop", "retry.shop.orders.0s")
    line = "replay dlq.shop.orders --where id=7 --json"
    _, out, err = run(line)
    assert json.loads(out)["sent"] == 0 and "decode 4 record(s)" in err
    status, out, err = run(line + " --schema-registry " + kiel_registry.url)
    assert (status, json.loads(out)["sent"]) == (0, 1) and "decode 2 record(s)" in err
    assert kiel_cluster.values("retry.shop.orders.0s", bytes) == values[:1]


def test_no_validate_reads_and_writes_json_that_violates_its_schema(run, kiel_registry):
    kiel_registry.register("orders-value", {"properties": {"price": {"type": "number"}}}, "JSON")
    flag = " --schema-registry " + kiel_registry.url
    line = '{"price": "AJw="}'
    assert run("produce orders" + flag, line)[0] == 1
    assert run("produce orders --schema-no-validate" + flag, line)[0] == 0
    assert run("consume orders -e" + flag)[:2] == (1, "")
    assert json.loads(run("consume orders -e --schema-no-validate" + flag)[1]) == json.loads(line)
    assert "require --schema-registry" in run("consume orders -e --schema-no-validate")[2]


def test_config_file_names_the_registry_and_its_credentials(run, kiel_cluster, ini, monkeypatch, logbook):
    with EmbeddedRegistry(auth=("ann", "a #b")) as server, EmbeddedRegistry(auth=("ann", "a #b")) as other:
        schema_id = server.register("orders-value", ORDER)
        other.register("orders-value", ORDER)
        options = "schema-registry = %s # ours\nschema-registry-auth = ann:a #b\nschema-header = a=1\n  b=2\n"
        ini.write("[DEFAULT]\n" + options % server.url + "[shop]\n[plain]\nschema-registry =\n")
        assert run("produce orders", '{"id": 7}')[0] == 0
        assert kiel_cluster.values("orders", bytes) == [framed(schema_id, b"\x0e")]
        assert json.loads(run("consume orders -e")[1]) == {"id": 7}
        assert run("topics list")[0] == 0

        # A topic without a schema
        status, _, err = run("produce copy", "text")
        assert status == 1 and "--no-schema-registry" in err
        assert run("produce copy --no-schema-registry", "text")[0] == 0
        status, _, err = run("consume copy -e")
        assert status == 1 and "--no-schema-registry" in err
        assert run("consume copy -e --cluster plain") == (0, "text\n", "")

        # Another registry does not get the file's credentials.
        assert "401" in run("produce orders --timeout-ms 1000 --schema-registry " + other.url, '{"id": 7}')[2]
        monkeypatch.setenv("KIEL_REGISTRY_AUTH", "ann:wrong")
        assert "401" in run("produce orders --timeout-ms 1000", '{"id": 7}')[2]
        assert run("produce orders --cluster shop", '{"id": 7}')[0] == 0
    logbook.expect("HTTP 401")


@pytest.mark.parametrize("prefix", ["", "schema.registry."])
def test_properties_file_names_the_registry_and_its_credentials(run, ini, tmp_path, monkeypatch, logbook, prefix):
    path = tmp_path / "client.properties"
    flags = f" -F {path} --timeout-ms 500"
    with EmbeddedRegistry(auth=("KEY", "s3:cret")) as server, EmbeddedRegistry(auth=("KEY", "s3:cret")) as other:
        server.register("orders-value", ORDER)
        other.register("orders-value", ORDER)
        path.write_text(
            f"schema.registry.url={server.url}\nbasic.auth.credentials.source=USER_INFO\n"
            f"{prefix}basic.auth.user.info=KEY:s3:cret\n"
        )
        monkeypatch.setenv("KIEL_REGISTRY_AUTH", "KEY:wrong")
        assert run("produce orders" + flags, '{"id": 7}')[::2] == (0, "")
        for more in "", f" --schema-registry {server.url}/":
            assert run("consume orders -e" + flags + more) == (0, '{"id": 7}\n', "")
        assert run("consume orders -e --no-schema-registry" + flags)[1].startswith("\0")

        # Neither a flag nor the config file directs the credentials to another registry.
        ini.write(f"[other]\nschema-registry = {other.url}\n")
        for more in " --schema-registry " + other.url, " --cluster other":
            status, _, err = run("produce orders" + flags + more, '{"id": 7}')
            assert status == 1 and "401" in err and "cret" not in err

        path.write_text(f"schema.registry.url={server.url}\n{prefix}basic.auth.user.info=secret\n")
        status, _, err = run("consume orders -e" + flags)
        assert status == 1 and "basic.auth.user.info" in err and "secret" not in err

        path.write_text("schema.registry.url=" + server.url.replace("//", "//KEY:secret@"))
        status, _, err = run("consume orders -e" + flags)
        assert status == 1 and "basic.auth.user.info" in err and "secret" not in err
    logbook.expect("HTTP 401")


@pytest.mark.parametrize("options", ["", " --filter id"])
@pytest.mark.parametrize("decodable", [0, 2])
def test_group_stops_at_a_plain_record_and_does_not_commit_it(
    run, kiel_cluster, kiel_registry, ini, decodable, options
):
    encoded = framed(kiel_registry.register("orders-value", ORDER), b"\x0e")
    for value in [encoded] * decodable + [b"plain", encoded]:
        kiel_cluster.produce("orders", value, serializer=bytes)
    ini.write("[DEFAULT]\nschema-registry = %s\n" % kiel_registry.url)
    line = "consume orders -e --from beginning --group billing"
    status, out, err = run(line + options)
    assert (status, len(out.splitlines())) == (1, decodable)
    assert len(err.splitlines()) == 1 and "--no-schema-registry" in err
    assert run(line + " -c 1 --no-schema-registry") == (0, "plain\n", "")

    kiel_cluster.produce("orders", b"plain", serializer=bytes)
    status, out, err = run(line + " --schema-registry " + kiel_registry.url)
    assert (status, json.loads(out)) == (1, {"id": 7}) and "stopped without committing this record" in err
    assert run(line + " --no-schema-registry") == (0, "plain\n", "")


@pytest.mark.parametrize(
    "text",
    [
        "schema-header = a=1\n  password=hunter2",
        "schema-header = a=1\n  schema-registry-token = hunter2",
        "schema-header = hunter2",
        "schema-ca = ca.pem\n  schema-registry-auth = ann:hunter2",
        "schema-registry-auth = hunter2",
    ],
)
def test_invalid_registry_option_is_refused_without_its_value(run, kiel_registry, ini, text):
    ini.write("[DEFAULT]\nschema-registry = %s\n%s\n" % (kiel_registry.url, text))
    status, _, err = run("consume orders -e")
    assert status == 1 and "schema-" in err and "hunter2" not in err


def test_encryption_rule_is_refused_unless_it_is_ignored(run, kiel_cluster, kiel_registry, ini, rules):
    rules[kiel_registry.register("orders-value", ORDER)] = schema_rules.FIELDS
    ini.write("[DEFAULT]\nschema-registry = %s\n" % kiel_registry.url)
    status, _, err = run("produce orders", '{"id": 7}')
    assert status == 1 and "--schema-ignore-rules" in err and "--no-schema-registry" not in err
    assert run("produce orders --schema-ignore-rules", '{"id": 8}')[0] == 0
    assert kiel_cluster.values("orders", bytes) == [framed(1, b"\x10")]


def test_registry_tls_errors_name_the_registry_flag(run, ini, tmp_path):
    authority = Authority(str(tmp_path))
    with EmbeddedRegistry("token", server_context(authority.issue("registry"))) as server:
        server.register("orders-value", ORDER)
        ini.write("[DEFAULT]\nschema-registry = %s\nschema-registry-token = token\n" % server.url)
        for flags in (
            "--schema-ca %s" % (tmp_path / "missing.pem"),
            "--schema-ca %s" % ini,
            "--schema-ca %s --schema-registry %s" % (authority.path, server.url.replace("https", "http")),
        ):
            status, _, err = run("consume orders -e " + flags)
            assert status == 1 and "--schema-ca" in err and "--tls" not in err and "--ca" not in err
        ini.write("schema-ca = %s\n" % authority.path, "a")
        assert run("produce orders", '{"id": 7}')[0] == 0


@async_test
async def test_untrusted_registry_certificate_names_the_registry_flag(tmp_path, logbook):
    with EmbeddedRegistry(ssl_options=server_context(Authority(str(tmp_path)).issue("registry"))) as server:
        assert "set --schema-ca to" in with_flags(await failure_after(1, Avro(Registry(server.url))))
    logbook.expect("unreachable")
    logbook.allow_tls_failures()
