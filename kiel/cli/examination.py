"""What an address turns out to be when a connection is made to it, stage by stage.

A finding is a dict that tells it, as JSON can have it:

- "address"
- "ok", and where that is false "problem" and "advice"
- "stages": [{"stage": one of STAGES, "ok", "ms"}], up to the one that failed
- "tls" (its version) and "certificate_until" (a date), where TLS is used
- "kafka" (the version that its APIs imply) and "apis" ({name: [lowest version, highest]}), once it has told
"""
import ssl
import time

from tornado import gen

from kiel.cli import advice, error_rewriting
from kiel.connection import attempts, handshake
from kiel.exc import AuthenticationError, KielError
from kiel.protocol import releases
from kiel.protocol.coordinator import GroupCoordinatorRequest
from kiel.protocol.fetch import FetchRequest
from kiel.protocol.init_producer_id import InitProducerIdRequest
from kiel.protocol.join_group import JoinGroupRequest
from kiel.protocol.list_offsets import OffsetRequest
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.offset_commit import OffsetCommitRequest
from kiel.protocol.produce import ProduceRequest
from kiel.runtime import clock, futures
from kiel.sasl import Mechanism

STAGES = ("resolve", "connect", "tls", "handshake", "sasl", "metadata")

# The states of a connection in which it goes through them
STATES = ("resolving", "connecting", "securing", "handshaking", "authenticating", "ready")

# The APIs that matter most to applications, by Kafka's names
APIS = (
    ("Produce", ProduceRequest),
    ("Fetch", FetchRequest),
    ("ListOffsets", OffsetRequest),
    ("Metadata", MetadataRequest),
    ("FindCoordinator", GroupCoordinatorRequest),
    ("JoinGroup", JoinGroupRequest),
    ("OffsetCommit", OffsetCommitRequest),
    ("InitProducerId", InitProducerIdRequest),
)

# An address that takes longer than this isn't waited for before the next one is looked at.
STAGGER_SECONDS = 1.0


class _ConnectionHistory(set):
    """The open connections, as kiel.connection.attempts.connect wants them; ``all`` has those that have ended too."""

    def __init__(self):
        super(_ConnectionHistory, self).__init__()
        self.all = []

    def add(self, each):
        super(_ConnectionHistory, self).add(each)
        self.all.append(each)


@gen.coroutine
def examine_all(addresses, settings):
    """{(host, port): (finding, metadata response or None)}, one after the other but for what takes long."""
    pending = {}
    for host, port in addresses:
        if (host, port) not in pending:
            pending[host, port] = examine(host, port, settings)
            try:
                yield futures.within(STAGGER_SECONDS, pending[host, port])
            except gen.TimeoutError:
                continue
    found = yield pending
    return found


@gen.coroutine
def examine(host, port, settings):
    """(finding, metadata response or None) of one address."""
    history, secured = _ConnectionHistory(), {}
    opened = response = error = None
    try:
        opened = yield attempts.connect(host, port, settings, history)
        secured = _secured(opened)
        response = yield opened.send(MetadataRequest(topics=[]))
    except KielError as failure:
        error = failure
    ended = clock.now()
    # (When TLS fails, a plain connection follows.)
    attempt = opened or [each for each in history.all if each.settings.ssl is settings.ssl][-1]
    attempt.close()
    finding = {"address": attempt.address, "ok": error is None, "stages": _stages(attempt, ended, error)}
    finding.update(secured)
    if attempt.versions:
        finding["kafka"] = releases.implied(attempt.versions)
        finding["apis"] = {name: list(attempt.versions[api.key]) for name, api in APIS if api.key in attempt.versions}
    if error is not None:
        stage = finding["stages"][-1]["stage"]
        problem = getattr(error, "reason", None) or str(error)
        finding["problem"] = error_rewriting.with_flags(problem)
        finding["advice"] = advice.on(stage, error, problem, host, settings)
        if stage == "metadata" and settings.sasl is None and not attempt.is_old:
            finding.update((yield _offer(host, port, settings)))
    return (finding, response)


def _stages(seen, ended, error):
    """The stages that a connection went through, with the one that failed as the last."""
    reached = [(stage, seen.since[state]) for stage, state in zip(STAGES, STATES) if state in seen.since]
    ends = [since for _, since in reached[1:]] + [ended]
    unused = [stage for stage, used in (("tls", seen.settings.ssl), ("sasl", seen.settings.sasl)) if used is None]
    stages = [
        {"stage": stage, "ok": True, "ms": round(1000 * (end - since), 1)}
        for (stage, since), end in zip(reached, ends)
        if stage not in unused
    ]
    if error is not None:
        failed = stages.pop()
        # What fails in one stage may show only in the next.
        named = getattr(error, "stage", None)
        failed.update(ok=False, stage=named if named in STAGES else failed["stage"])
        stages = [each for each in stages if each["stage"] != failed["stage"]] + [failed]
    return stages


def _secured(opened):
    """"tls" and "certificate_until" of a connection that has them."""
    if opened.settings.ssl is None or opened.state != "ready":
        return {}
    details, certificate = {"tls": opened.socket.version()}, opened.socket.getpeercert()
    if certificate:
        until = time.gmtime(ssl.cert_time_to_seconds(certificate["notAfter"]))
        details["certificate_until"] = time.strftime("%Y-%m-%d", until)
    return details


class _ProbeMechanism(Mechanism):
    """No mechanism at all: a broker that wants one answers with those that it has."""

    name = "none"


@gen.coroutine
def _offer(host, port, settings):
    """What to say of a broker that hangs up on who doesn't authenticate; {} if it isn't that."""
    try:
        yield attempts.connect(host, port, settings.replace(sasl=_ProbeMechanism()), set())
    except KielError as error:
        if isinstance(error, AuthenticationError) and error.reason != handshake.NOT_WANTED:
            wanted = error.reason.partition(", ")[2] or error.reason
            return {"problem": "the listener requires SASL: %s" % wanted, "advice": advice.NO_SASL}
    return {}
