"""Completes ``zk_options``, because kazoo's own defaults accept any host's certificate and leave znodes writable."""

from typing import Any

from kazoo.security import CREATOR_ALL_ACL, READ_ACL_UNSAFE

from kiel.zookeeper.validation import invalid_options


def kazoo_options(zk_options: Any) -> dict[str, Any]:
    """Return the arguments for KazooClient, or raise ConfigurationError."""
    try:
        options = dict(zk_options or {})
    except (TypeError, ValueError) as error:
        raise invalid_options(error) from None
    if options.get("auth_data") or options.get("sasl_options"):
        # Anyone may read, so that the commands need no credentials. The znodes hold no secret.
        options.setdefault("default_acl", CREATOR_ALL_ACL + READ_ACL_UNSAFE)
    if options.get("use_ssl") and options.get("verify_certs", True):
        options.setdefault("check_hostname", True)
    return options
