"""Argument parsing, help, and the sources of connection options. No test here opens a connection."""

import pytest

from kiel.cli import error_rewriting, help_examples, options
from kiel.exc import ConfigurationError

TWO_CLUSTERS = "\ufeff[DEFAULT]\r\nbrokers=one\r\ntls=yes\r\n[far]\r\nbrokers=two\r\ntimeout-ms=500\r\n"


@pytest.fixture
def resolve_options(ini, parser):
    """Return a function that parses a command line and fills in the remaining options from the given kiel.ini."""

    def resolve_options(text, line, encoding="utf-8"):
        ini.write_binary(text.encode(encoding))
        args = parser.parse_args(("topics list " + line).split())
        options.complete(args)
        return args

    return resolve_options


def test_flags_override_config_file(resolve_options, monkeypatch):
    found = [
        resolve_options(TWO_CLUSTERS, line)
        for line in ("", "--cluster far", "--brokers three", "--cluster far --timeout-ms 7")
    ]
    assert [(each.brokers, each.tls, each.timeout_ms) for each in found] == [
        ("one", True, 10000),
        ("two", True, 500),
        ("three", True, 10000),
        ("two", True, 7),
    ]
    monkeypatch.setenv("KIEL_BROKERS", "four")
    assert [resolve_options(TWO_CLUSTERS, line).brokers for line in ("", "--cluster far")] == ["four", "two"]


@pytest.mark.parametrize(
    "text, line, message",
    [
        (TWO_CLUSTERS, "--cluster near", "available sections: far"),
        ("[DEFAULT]\nbroker = a\n", "", "line 2 has an unknown option"),
        ("[DEFAULT]\nbrokers = a\ntls = perhaps\n", "", "tls must be yes or no"),
        ("[DEFAULT]\nbrokers = a\ntimeout-ms = soon\n", "", "timeout-ms"),
        ("[DEFAULT]\nbrokers = a\nsasl-mechanism = MD5\n", "", "SCRAM-SHA-512"),
        ("password = xyzzy\n", "", "kiel.ini: line 1 is malformed"),
        ("[DEFAULT]\npassword xyzzy\n", "", "kiel.ini: line 2 is malformed"),
    ],
)
def test_invalid_config_file_is_reported_without_password(text, line, message, resolve_options):
    with pytest.raises(ConfigurationError) as caught:
        resolve_options(text, line)
    assert message in str(caught.value) and "xyzzy" not in str(caught.value)


def test_empty_boolean_overrides_the_default_section(resolve_options):
    assert not resolve_options(TWO_CLUSTERS + "tls =\n", "--cluster far").tls


def test_missing_brokers_error_names_environment_variable(resolve_options):
    with pytest.raises(ConfigurationError, match="KIEL_BROKERS"):
        resolve_options("", "")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_config_values_are_unquoted_except_passwords(resolve_options, encoding):
    text = """[DEFAULT]
        Brokers = "a:1,b:2"  # production
        tls = 'Yes'
        sasl-mechanism = scram-sha-512 ; lower case
        username = "ann #1" # comment
        password = "x" #1
        key-password = 'y'
        address-map =
            a:1 = c:3
            b:2=d:4, e:5=f:6
    """
    args = resolve_options(text, "", encoding)
    assert (args.brokers, args.tls, args.sasl_mechanism) == ("a:1,b:2", True, "SCRAM-SHA-512")
    assert (args.username, args.password, args.key_password) == ("ann #1", '"x" #1', "'y'")
    assert options.client_settings(args)["address_map"] == {"a:1": "c:3", "b:2": "d:4", "e:5": "f:6"}


def test_command_config_replaces_defaults_and_flags_override_it(resolve_options, tmpdir, monkeypatch):
    tmpdir.join("client.properties").write("bootstrap.servers=hosted:1\nclient.id=ops\n")
    monkeypatch.setenv("HOME", str(tmpdir))
    monkeypatch.setenv("KIEL_BROKERS", "variable")
    text = TWO_CLUSTERS + "[hosted]\ncommand-config = ~/client.properties\n"
    for line in ("--command-config ~/client.properties", "--cluster hosted"):
        found = options.client_settings(resolve_options(text, line))
        assert (found["brokers"], found["client_id"], found["ssl_options"]) == ("hosted:1", "ops", None)
        found = options.client_settings(resolve_options(text, line + " -b flag --api-timeout-ms 5"))
        assert (found["brokers"], found["api_timeout_ms"]) == ("flag", 5)


@pytest.mark.parametrize(
    "line",
    [
        "-b groups --tls topics list",
        "--tls topics --bootstrap-server=groups list",
        "-bgroups --sasl-mechanism plain topics list --tls",
        "--tls -b groups produce orders orders.csv",
    ],
)
def test_connection_options_may_precede_subcommand(parser, line):
    args = parser.parse_args(line.split())
    assert (args.brokers, args.tls) == ("groups", True)


def test_flag_replaces_unsupported_mechanism(kiel_cli, resolve_options, tmpdir):
    path = tmpdir.join("client.properties")
    path.write("security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\n")
    assert "pass --sasl-mechanism OAUTHBEARER" in kiel_cli(None, "doctor", "-F", path)[2]
    assert resolve_options("", "-b a --sasl-mechanism oauthbearer -F %s" % path).properties["ssl_options"] is True


def test_properties_file_without_brokers_suggests_brokers_flag(kiel_cli, tmpdir):
    status, _, err = kiel_cli(None, "topics", "list", "-F", tmpdir.ensure("client.properties"))
    assert status == 1 and err.endswith("has no bootstrap.servers; add it, or pass --brokers\n")


def test_ignored_properties_are_reported(kiel_cli, tmpdir, logbook):
    path = tmpdir.join("client.properties")
    path.write("isolation.level=read_uncommitted\nksql.url=x\n")
    err = kiel_cli(None, "consume", "orders", "-F", path, "-b", "a:b")[2]
    assert all(text in err for text in ("only --isolation sets it", "ksql.url", "--brokers"))
    logbook.expect("ksql.url")


def test_help_starts_with_example_and_own_options(parser):
    pages = [parser]
    for page in pages:
        pages.extend(page.subcommands.values())
        text = page.format_help()
        assert text.startswith("examples:\n  kiel "), page.prog
        if not page.subcommands:
            own, shared = text.split("\nconnection:\n")
            assert "--brokers" not in own and "--json" not in shared and "--format" not in shared
    for line in help_examples.EXAMPLES:
        assert callable(parser.parse_args(line.split()).run)


@pytest.mark.parametrize(
    "text, expected",
    [
        ("remove ssl_options or set sasl", "remove --tls or set --sasl-mechanism"),
        ("a certificate (certfile, keyfile)", "a certificate (--cert, --tls-key)"),
        ("set zk_hosts (--zookeeper); use to= (--to)", "set --zookeeper; use --to"),
        ("(keyfile='/etc/keyfile'); set sasl.username", "(--tls-key='/etc/keyfile'); set sasl.username"),
    ],
)
def test_error_messages_name_flags_instead_of_settings(text, expected):
    assert error_rewriting.with_flags(text) == expected


def test_huge_config_file_is_rejected_without_reading_it(ini, kiel_cli):
    with ini.open("wb") as huge:
        huge.truncate(2**36)
    status, _, errors = kiel_cli(None, "topics", "list")
    assert status == 1 and "kiel.ini" in errors and "larger than 1 MiB" in errors


def test_empty_proxy_overrides_the_config_file(resolve_options):
    assert resolve_options("[DEFAULT]\nbrokers=a\nproxy=http://b:1\n", "--proxy=").proxy is None


@pytest.mark.parametrize("name", ["brokers", "proxy", "address-map", "timeout-ms", "api-timeout-ms", "ca", "zookeeper"])
def test_invalid_value_is_blamed_on_its_origin(ini, kiel_cli, refusing_address, name):
    ini.write(f"[DEFAULT]\nbrokers = {refusing_address}\n[bad]\n{name} = x:y\n")
    status, _, err = kiel_cli(None, "groups", "list", "--cluster", "bad")
    assert status == 1 and f"{name} in {ini}" in err and "--" + name not in err
    status, _, err = kiel_cli(None, "groups", "list", "--cluster", "bad", f"--{name}=x:y")
    assert status != 0 and "--" + name in err and str(ini) not in err


def test_invalid_value_of_a_second_cluster_is_blamed_on_its_origin(ini, kiel_cli, refusing_address):
    ini.write(f"[DEFAULT]\nbrokers = {refusing_address}\n[bad]\nproxy = x\n")
    assert f"proxy in {ini}" in kiel_cli(None, "copy", "a", "b", "--to-cluster", "bad")[2]
    assert "--to-brokers" in kiel_cli(None, "copy", "a", "b", "--to-brokers", "x:y")[2]


def test_missing_username_names_the_source_of_the_mechanism(resolve_options, ini):
    args = resolve_options("[DEFAULT]\nbrokers = a\nsasl-mechanism = plain\n", "")
    with pytest.raises(ConfigurationError) as raised:
        options.client_settings(args)
    assert options.error_text(raised.value, args) == f"sasl-mechanism in {ini} is PLAIN, which requires --username"


def test_config_file_with_a_broker_version_still_opens(resolve_options):
    assert resolve_options("[DEFAULT]\nbrokers = a\nbroker-version = 0.9\n", "").brokers == "a"
