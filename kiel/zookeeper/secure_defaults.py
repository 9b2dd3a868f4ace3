"""Completes ``zk_options``, because kazoo's own defaults accept any host's certificate and leave znodes writable."""

from typing import Any

from kazoo.protocol import connection
from kazoo.security import CREATOR_ALL_ACL, READ_ACL_UNSAFE

from kiel.exc import MissingDependencyError
from kiel.zookeeper.validation import invalid_options


def kazoo_options(zk_options: Any) -> dict[str, Any]:
    """Return the arguments for KazooClient, or raise ConfigurationError or MissingDependencyError."""
    try:
        options = dict(zk_options or {})
        if options.get("sasl_options"):
            # kazoo changes its copy, and the copy of a frozendict is frozen.
            options["sasl_options"] = dict(options["sasl_options"])
        if options.get("auth_data"):
            options["auth_data"] = list(options["auth_data"])
        schemes = [scheme for scheme, _ in options.get("auth_data") or ()]
    except (TypeError, ValueError) as error:
        raise invalid_options(error) from None
    if (options.get("sasl_options") or "sasl" in schemes) and not connection.PURESASL_AVAILABLE:
        # kazoo would notice only after it has connected, and report a lost connection.
        raise MissingDependencyError(
            "SASL authentication with ZooKeeper requires the package pure-sasl; pip install 'kiel[zookeeper-sasl]'"
        )
    if options.get("auth_data") or options.get("sasl_options"):
        # Anyone may read, so that the commands need no credentials. The znodes hold no secret.
        options.setdefault("default_acl", CREATOR_ALL_ACL + READ_ACL_UNSAFE)
    if options.get("use_ssl") and options.get("verify_certs", True):
        options.setdefault("check_hostname", True)
    return options
