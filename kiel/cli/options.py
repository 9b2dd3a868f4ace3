"""How to reach a cluster, as options of a command."""
import getpass
import os
import sys

from kiel import __version__, sasl, settings
from kiel.cli import config
from kiel.connection import Settings, tls
from kiel.exc import ConfigurationError

# Where a password is read from. Other users of the machine see a process's arguments, but not its environment.
PASSWORD = "KIEL_PASSWORD"
# and the brokers, if they aren't named
BROKERS = "KIEL_BROKERS"

MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI")


# What is so unless it is named; whether something was named shows by its being None until then.
DEFAULTS = {"timeout_ms": 10000, "tls": False, "service": "kafka"}
NAMES = ("brokers", "timeout_ms", "tls", "ca", "cert", "key", "sasl_mechanism", "username", "password", "service")
NAMES += ("principal", "keytab")


def add_to(parser):
    parser.add_argument(
        "-b", "--brokers", "--bootstrap-server", metavar="HOST:PORT,...",
        help="bootstrap brokers; the port defaults to 9092 (default: $%s)" % BROKERS,
    )
    parser.add_argument(
        "--cluster", metavar="NAME", help="read connection options from this section of %s" % config.PLACE
    )
    parser.add_argument("--timeout-ms", type=float, metavar="MS", help="connection timeout (default: 10000)")
    secured = parser.add_argument_group("TLS")
    secured.add_argument(
        "--tls", action="store_true", default=None, help="use TLS, with the system CA certificates unless --ca is set"
    )
    secured.add_argument("--ca", metavar="FILE", help="CA certificates for verifying brokers (PEM)")
    secured.add_argument("--cert", metavar="FILE", help="client certificate for mutual TLS (PEM)")
    secured.add_argument(
        "--tls-key", "--key", dest="key", metavar="FILE", help="client private key, unless --cert contains it"
    )
    authenticated = parser.add_argument_group(
        "SASL", "kiel reads the password or token from the environment variable %s, or prompts for it." % PASSWORD
    )
    authenticated.add_argument(
        "--sasl-mechanism", choices=MECHANISMS, metavar="MECHANISM", help="one of %s" % ", ".join(MECHANISMS)
    )
    authenticated.add_argument("--username", metavar="NAME", help="username for PLAIN and SCRAM")
    authenticated.add_argument("--service", metavar="NAME", help="Kerberos service name (GSSAPI; default: kafka)")
    authenticated.add_argument("--principal", metavar="NAME", help="Kerberos client principal (GSSAPI)")
    authenticated.add_argument("--keytab", metavar="FILE", help="Kerberos keytab for the principal (GSSAPI)")
    parser.set_defaults(password=None)


def complete(options):
    """Fill in what wasn't named: from the environment, the config file, and DEFAULTS."""
    told = config.read(options.cluster, NAMES, ("tls",))
    told.update({"brokers": os.environ[BROKERS]} if os.environ.get(BROKERS) and options.cluster is None else {})
    for name in NAMES:
        if getattr(options, name) is None:
            setattr(options, name, told.get(name, DEFAULTS.get(name)))
    if PASSWORD in os.environ and (options.cluster is None or options.password is None):
        options.password = os.environ[PASSWORD]
    if options.brokers is None:
        raise ConfigurationError("no brokers specified; use --brokers HOST:PORT, %s or a config file" % BROKERS)
    settings.one_of("sasl-mechanism", options.sasl_mechanism, (None,) + MECHANISMS)
    options.timeout_ms = _milliseconds(options.timeout_ms)


def _milliseconds(value):
    """(The config file has a text.)"""
    try:
        return settings.number("--timeout-ms", float(value), 1)
    except ValueError:
        raise ConfigurationError("--timeout-ms (timeout-ms in the config file) must be a number of at least 1")


def addresses_of(options):
    """[(host, port)] of ``--brokers``."""
    return settings.addresses("--brokers", options.brokers)


def settings_of(options):
    """What connections need (kiel.connection.Settings); it may ask for a password."""
    seconds = options.timeout_ms / 1000.0
    return Settings("kiel", __version__, seconds, seconds, _ssl_of(options), _sasl_of(options))


def client_settings(options):
    """The arguments that a client takes to reach the cluster; it may ask for a password."""
    return {
        "brokers": options.brokers,
        "connect_timeout_ms": options.timeout_ms,
        "ssl_options": _ssl_of(options),
        "sasl": _sasl_of(options),
    }


def _ssl_of(options):
    named = {"ca_certs": options.ca, "certfile": options.cert, "keyfile": options.key}
    given = {key: path for key, path in named.items() if path is not None}
    return tls.context("TLS", given or options.tls or None, lambda: _ask("Private key password: "))


def _sasl_of(options):
    name = options.sasl_mechanism
    if name is None:
        if options.username is not None:
            raise ConfigurationError("--username requires --sasl-mechanism (%s)" % ", ".join(MECHANISMS[:3]))
        return None
    if name == "GSSAPI":
        return sasl.GSSAPI(options.service, options.principal, options.keytab)
    if name == "OAUTHBEARER":
        token = _secret(options, "Token: ")
        return sasl.OAuthBearer(lambda: token)
    if options.username is None:
        raise ConfigurationError("--sasl-mechanism %s requires --username" % name)
    password = _secret(options, "SASL password: ")
    return sasl.Plain(options.username, password) if name == "PLAIN" else sasl.Scram(options.username, password, name)


def _secret(options, prompt):
    if options.password is not None:
        return options.password
    return _ask(prompt, "; set the environment variable %s" % PASSWORD)


def _ask(prompt, otherwise=""):
    if not sys.stdin.isatty():
        raise ConfigurationError("cannot prompt for a password because stdin is not a terminal%s" % otherwise)
    return getpass.getpass(prompt)
