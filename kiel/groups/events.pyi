"""Types for events.py, whose classes type checkers cannot infer."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from kiel.protocol.join_group import JoinGroupResponseMember
from kiel.type_aliases import TP

class Start(NamedTuple): ...
class Leave(NamedTuple): ...

class SubscriptionChanged(NamedTuple):
    topics: Collection[str] | None

class TopicsNamed(NamedTuple):
    names: Mapping[bytes, str]

class ApplicationBack(NamedTuple): ...
class ApplicationIdle(NamedTuple): ...
class ApplicationTook(NamedTuple): ...

class CoordinatorFound(NamedTuple):
    attempt: int
    broker_id: int

class Joined(NamedTuple):
    attempt: int
    member_id: str
    generation: int
    leader: str
    protocol: str
    members: list[JoinGroupResponseMember]
    skip_assignment: bool = False
    has_rebalance_timeout: bool = True

class Synced(NamedTuple):
    attempt: int
    partitions: Collection[TP]

class HeartbeatAnswered(NamedTuple):
    attempt: int

class GroupHeartbeatAnswered(NamedTuple):
    attempt: int
    epoch: int
    interval: float
    assignment: dict[bytes, frozenset[int]] | None

class HeardOf(NamedTuple):
    attempt: int
    sent: float

class Left(NamedTuple):
    attempt: int

class Failed(NamedTuple):
    attempt: int
    error: Exception
    member_id: str = ""

class Assigned(NamedTuple):
    attempt: int
    assignments: dict[str, bytes]

class Revoked(NamedTuple):
    attempt: int

class CommitFailed(NamedTuple):
    generation: int
    error: Exception
    settled: bool = True

class Tick(NamedTuple): ...
