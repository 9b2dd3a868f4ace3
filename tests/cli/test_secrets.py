"""Commands do not print a password, token or key that was given in the wrong place."""

import traceback

import pytest

from kiel.cli import config_file, options
from kiel.exc import ConfigurationError
from tests.support.secrets import PASSWORD, TOKEN_HEADER, found_in

PEM = "-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n" % PASSWORD
TOKEN = TOKEN_HEADER + ".e30."


@pytest.fixture
def check(kiel_cli, monkeypatch):
    """Run a command with each kind of secret in place of {}. It must fail and mention `hint`, but not the secret."""

    def check(broker, line, status, hint):
        monkeypatch.setenv(options.BROKERS, broker)
        for secret in (PASSWORD, TOKEN, PEM):
            code, out, err = kiel_cli(None, *[word.format(secret) for word in line.split()])
            assert found_in(out, err) == [], err
            assert code == status and hint in err.splitlines()[-1], err

    return check


@pytest.mark.embedded
@pytest.mark.parametrize(
    "line, status, hint",
    [
        ("doctor --password {}", 2, "KIEL_PASSWORD"),
        ("topics list --token={}", 2, "--token"),
        ("topics list -Xsasl.password={}", 2, "unrecognized"),
        ("users set-password ann {}", 2, "unrecognized"),
        ("--password {} doctor", 2, "KIEL_PASSWORD"),
        ("doctor --command-config {}", 1, "cannot read"),
        ("doctor --address-map {}", 1, "--address-map"),
        ("doctor --sasl-mechanism {}", 2, "PLAIN"),
        ("doctor --tls={}", 2, "--tls"),
        ("doctor --ke={}", 2, "unrecognized arguments: --ke"),
        ("produce orders -p {}", 2, "--partition"),
        ("doctor --cluster {}", 1, "section"),
        ("doctor --ca {}", 1, "TLS"),
        ("doctor --cert {0} --tls-key {0}", 1, "TLS"),
        ("doctor --brokers ann:{}@127.0.0.1", 1, "--brokers"),
        ("produce orders {}", 1, "cannot read"),
        ("produce orders --encoding {}", 1, "--encoding"),
        ("produce orders -H authorization:{}", 1, "NAME=VALUE"),
        ("consume orders --from {}", 1, "--from"),
        ("consume orders --format {}", 1, "--format"),
        ("configs set broker 1 a=b ssl.key.password:{}", 1, "item 2"),
        ("configs set broker ssl.key.password={} a=b", 1, "numeric id"),
        ("configs unset broker 1 ssl.key.password={}", 1, "without values"),
        ("acls add --principal {} --operation read --resource cluster", 1, "principal"),
    ],
)
def test_secret_in_rejected_argument_is_not_printed(kiel_cluster, check, line, status, hint):
    check(kiel_cluster.bootstrap, line, status, hint)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "topics create cli-secret --dry-run --config retention.ms={}",
        "topics create cli-secret --dry-run --config cleanup.policy={}",
        "configs set broker 1 log.retention.ms={}",
        "configs set broker 1 ssl.key.password={}",
    ],
)
def test_secret_in_config_value_rejected_by_broker_is_not_printed(kafka, check, line):
    check(kafka.bootstrap[0], line, 1, "INVALID_")


@pytest.mark.parametrize(
    "text, hint",
    [
        ("password {0}", "line 2"),
        ("password {0}==", "line 2"),
        ("{0}=\n{0}=", "line 3"),
        ("address-map = a:1=b:2\n  key-password = {0}", "address-map"),
        ("tls = {0}", "tls"),
        ("brokers = a\n  password = {0}", "brokers"),
        ("brokers = a\n  password {0}", "brokers"),
        ("username = ann password: {0}", "username"),
        ("key = " + PEM, "line 3"),
        ("password = {0}\xff", "UTF-8"),
    ],
)
def test_secret_in_malformed_config_line_is_not_in_traceback(ini, text, hint):
    ini.write_binary(("[DEFAULT]\n" + text.format(PASSWORD)).encode("latin-1"))
    with pytest.raises(ConfigurationError, match=hint) as caught:
        config_file.read(None, options.NAMES, ["tls"])
    assert found_in(*traceback.format_exception(caught.type, caught.value, None)) == []


def test_config_contents_given_as_path_are_hidden(monkeypatch):
    monkeypatch.setenv(config_file.VARIABLE, "[DEFAULT]\npassword = " + PASSWORD)
    with pytest.raises(ConfigurationError, match="cannot read") as caught:
        config_file.read(None, options.NAMES, ["tls"])
    assert found_in(str(caught.value)) == []


def test_config_accepts_multiline_brokers_and_any_password(ini):
    ini.write("[DEFAULT]\nbrokers = a:1,\n  b:2\npassword = my password: x=\n")
    assert config_file.read(None, options.NAMES, ["tls"]) == {"brokers": "a:1,\nb:2", "password": "my password: x="}
