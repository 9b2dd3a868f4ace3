"""Chooses the assignors that a ManagedConsumer offers, from its settings."""

from collections.abc import Callable, Sequence
from typing import Any

from kiel import settings
from kiel.coordination.members.checked_assignor import CheckedAssignor
from kiel.exc import ConfigurationError
from kiel.groups import CooperativeStickyProtocol, RangeProtocol, RoundRobinProtocol, StickyProtocol
from kiel.runtime import escaping
lazy from kiel.groups import GroupMembershipProtocol

log = escaping.logger(__name__)

BUILT_IN = {each.name: each for each in (CooperativeStickyProtocol, RangeProtocol, RoundRobinProtocol, StickyProtocol)}
# aiokafka offers only round-robin by default.
DEFAULTS = RangeProtocol, RoundRobinProtocol


def choose(
    membership_protocol: Any, preferred_assignors: Any, group_protocol: str, server_assignor: str | None
) -> list[GroupMembershipProtocol]:
    """Return assignor instances in order of preference, or raise ConfigurationError."""
    assignors = _instantiate_all(membership_protocol)
    _check_group_protocol(group_protocol, server_assignor, assignors)
    preferred = _look_up(preferred_assignors)
    if not preferred:
        return assignors
    if group_protocol == "consumer":
        log.warning(
            'ignoring partition.assignment.strategy (preferred_assignors): with group_protocol="consumer" the broker '
            "assigns partitions; remove it, or use server_assignor"
        )
        return assignors
    if membership_protocol is not DEFAULTS:
        log.info("partition.assignment.strategy (preferred_assignors) is overridden by another argument")
        return assignors
    if all(each.is_cooperative for each in preferred):
        log.warning(
            "partition.assignment.strategy (preferred_assignors) selects cooperative-sticky, but this member also "
            "offers range and roundrobin, so a classic rebalance revokes all its partitions. Once every member "
            "offers cooperative-sticky, pass membership_protocol=kiel.CooperativeStickyProtocol"
        )
    # A running member may offer only the defaults.
    offered = preferred + list(DEFAULTS)
    return [each() for each in sorted(set(offered), key=offered.index)]


def adapt_allocator(
    allocator_fn: Any,
    member_name: Callable[[], str],
    membership_protocol: Any,
    group_protocol: str,
    server_assignor: str | None,
) -> GroupMembershipProtocol:
    """Return the assignor that runs `allocator_fn`, or raise ConfigurationError if another setting conflicts."""
    # This imports kazoo, which other ManagedConsumers do not need.
    from kiel.coordination.members.allocator_assignor import AllocatorAssignor

    if membership_protocol is not DEFAULTS:
        raise ConfigurationError("allocator_fn and membership_protocol both choose the assignor; pass only one of them")
    if group_protocol == "consumer" or server_assignor is not None:
        raise ConfigurationError(
            "allocator_fn requires the classic group protocol, because with KIP-848 the broker assigns partitions; "
            'use group_protocol="classic" without server_assignor, or remove allocator_fn'
        )
    return AllocatorAssignor(settings.function("allocator_fn", allocator_fn), member_name)


def _look_up(names: Any) -> list[type[GroupMembershipProtocol]]:
    if not isinstance(names, (list, tuple)):
        raise ConfigurationError("preferred_assignors must be a list of names, not %s" % settings.describe(names))
    return [BUILT_IN[settings.one_of("each of preferred_assignors", name, list(BUILT_IN))] for name in names]


def _check_group_protocol(
    group_protocol: str, server_assignor: str | None, assignors: Sequence[GroupMembershipProtocol]
) -> None:
    if group_protocol == "classic" and server_assignor is not None:
        raise ConfigurationError(
            'server_assignor requires group_protocol="consumer" or "auto"; "classic" uses membership_protocol'
        )
    if group_protocol == "consumer" and tuple(map(type, assignors)) not in (DEFAULTS, (RangeProtocol,)):
        raise ConfigurationError(
            'membership_protocol does not apply to group_protocol="consumer", where the broker assigns partitions; '
            "remove it, or use server_assignor"
        )


def _instantiate_all(given: Any) -> list[GroupMembershipProtocol]:
    listed = given if isinstance(given, (list, tuple)) else [given]
    protocols = [_instantiate(each) for each in listed]
    if not protocols or len({protocol.name for protocol in protocols}) != len(protocols):
        raise ConfigurationError(
            "membership_protocol must list one or more assignors with distinct names, not %r"
            % [each.name for each in protocols]
        )
    return protocols


def _instantiate(given: Any) -> Any:
    what = "membership_protocol (%s)" % (given.__name__ if isinstance(given, type) else settings.describe(given))
    try:
        protocol = given() if isinstance(given, type) else given
    except Exception as error:
        raise ConfigurationError("%s could not be instantiated: %r; pass an instance" % (what, error))
    if not all(callable(getattr(protocol, method, None)) for method in CheckedAssignor.METHODS):
        raise ConfigurationError("%s must be a GroupMembershipProtocol, such as RangeProtocol" % what)
    if not getattr(protocol, "name", None):
        raise ConfigurationError("%s has no name; set its `name` attribute" % what)
    settings.text("the name of %s" % what, protocol.name)
    settings.flag("is_cooperative of %s" % what, getattr(protocol, "is_cooperative", None))
    return protocol
