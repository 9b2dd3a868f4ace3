"""What an error means to a member of a group: the word for it in the table of transitions."""
from kiel.exc import BrokerConnectionError, BrokerError, DeadlineError, NoBrokersError, ProtocolError
from kiel.protocol import errors

# Those whose reaction in the error table doesn't say enough
_NAMED = {
    "REBALANCE_IN_PROGRESS": "rebalance",
    "MEMBER_ID_REQUIRED": "member id given",
    "FENCED_INSTANCE_ID": "fenced",
    "STALE_MEMBER_EPOCH": "retry",
}
_BY_REACTION = {errors.REJOIN: "lost", errors.REJOIN_AS_NEW: "lost", errors.FIND_COORDINATOR: "retry"}
_LOADING = errors.named("COORDINATOR_LOAD_IN_PROGRESS").code
# Nobody answered, or nobody who speaks Kafka
_PASSING = (BrokerConnectionError, DeadlineError, NoBrokersError, ProtocolError)


def word(error):
    """ "retry", "rebalance", "member id given", "lost", "fenced", or "refused" for all that no trying mends."""
    if not isinstance(error, BrokerError):
        return "retry" if isinstance(error, _PASSING) and not error.permanent else "refused"
    if error.permanent:
        return "refused"
    row = errors.lookup(error.code)
    return _NAMED.get(row.name) or _BY_REACTION.get(row.reaction) or ("retry" if row.retriable else "refused")


def is_loading(error):
    """Whether the coordinator has the group, but can't tell yet what is in it."""
    return getattr(error, "code", None) == _LOADING


def is_moving(error):
    """Whether a broker reports that the group's coordinator is starting, or has moved."""
    return isinstance(error, BrokerError) and reaction(error) == errors.FIND_COORDINATOR


def is_stale_epoch(error):
    """Whether a commit carried an old member epoch (KIP-848). TxnOffsetCommit reports that as ILLEGAL_GENERATION."""
    return getattr(error, "name", None) in ("STALE_MEMBER_EPOCH", "ILLEGAL_GENERATION")


def reaction(error):
    """The error table's reaction to a BrokerError; to any other error that of a coordinator who isn't there."""
    return errors.lookup(error.code).reaction if isinstance(error, BrokerError) else errors.FIND_COORDINATOR
