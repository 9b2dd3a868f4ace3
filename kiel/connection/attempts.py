"""How a connection comes about: what is tried with a broker that hangs up, and how often with one that refuses."""
import collections
import random

import six
from tornado import gen

from kiel import backoff, clock, futures
from kiel.connection import Connection, broker_version, handshake, reaching, tls
from kiel.exc import AuthenticationError, BrokerConnectionError, KielError, RequestTimeoutError

# How long an address is left alone after it has refused this client, each time longer; chance takes up to half of it.
FIRST_SECONDS, MOST_SECONDS = 2.0, 12.0

_Refusal = collections.namedtuple("_Refusal", ("error", "count", "until"))


@gen.coroutine
def connect(host, port, settings, alive, addresses=None):
    """A Connection that is ready for requests; BrokerConnectionError says at which stage it failed.

    It is in the set `alive` until it breaks, from the first attempt on, so that the set's owner can close it any time.
    A broker that hangs up on the ApiVersions request is asked once more on a new socket, since that may have been
    chance. If it does so again it may be Kafka 0.8, which answers Metadata, or 0.9 with Kerberos, which takes tokens.
    But so does one that has just come up: only if it then hangs up on ApiVersions once more it is an old one. (Without
    SASL, Kafka 0.9 says nothing to ApiVersions.) As long as one connection to an old broker is there, others needn't
    find out. One that has answered ApiVersions before isn't old, however often it hangs up.

    All that a probe finds may be the fault of one of the name's addresses, so it goes on with the others first.
    `addresses` (kiel.connection.reaching.Addresses) keeps in mind which of them failed, and that a broker isn't old.
    """
    addresses = addresses or reaching.Addresses()
    deadline, silent = clock.now() + settings.connect_timeout, set()
    for number, probe in enumerate(_probes(host, port, settings, alive, addresses)):
        connection, failure = yield _open(host, port, settings, alive, probe, deadline, addresses, silent)
        if failure is None:
            if probe is _ask_only:
                connection.close()
                continue
            addresses.tell_versions = addresses.tell_versions or not connection.is_old
            raise gen.Return(connection)
        if number == 0 and probe is handshake.ask_versions and failure.reason == handshake.REFUSED_SILENTLY:
            # That may have been chance, too: a broker that goes down says as little.
            continue
        if isinstance(failure, AuthenticationError) and settings.sasl.otherwise is not None:
            opened = yield connect(host, port, settings.replace(sasl=settings.sasl.otherwise), alive, addresses)
            raise gen.Return(opened)
        is_tls_refusal = failure.stage == "tls" and not isinstance(failure, RequestTimeoutError)
        if is_tls_refusal and host.endswith(".") and not settings.keeps_trailing_dot:
            # A private CA may have issued the certificate for the name with its dot.
            try:
                opened = yield connect(host, port, settings.replace(keeps_trailing_dot=True), alive, addresses)
                raise gen.Return(opened)
            except BrokerConnectionError as error:
                # Kafka itself rejects that name, so the first TLS error explains more.
                if error.stage != "tls":
                    raise
        if failure.permanent or isinstance(failure, RequestTimeoutError) or failure.stage not in ("tls", "handshake"):
            raise failure
        if failure.stage == "tls":
            plain = _begin(host, port, settings.replace(ssl=None, sasl=None), alive)
            if (yield _opens(plain, deadline)):
                failure = BrokerConnectionError(connection.address, "tls", tls.NOT_TLS, permanent=True)
            raise failure
        if probe is _ask_only:
            break
    if addresses.tell_versions or connection.is_listener_working:
        raise failure
    if settings.sasl is not None:
        hint = "SASL requires Kafka 0.10 or later"
    else:
        hint = "the listener may require " + ("TLS" if settings.ssl is None else "a client certificate")
    reason = "%s; %s, or this is not a Kafka port" % (failure.reason, hint)
    reason += ", or this host has reached the broker's max.connections.per.ip"
    if settings.sasl is None and settings.broker_version is not None:
        reason += ". If the broker is up and runs Kafka 0.10 or later, remove broker_version"
    raise BrokerConnectionError(connection.address, "handshake", reason)


def _probes(host, port, settings, alive, addresses):
    """Yield the probes to try, each on a new connection if the broker has closed the previous one."""
    old = [each.versions for each in alive if (each.host, each.port) == (host, port) and each.is_old]
    if old:
        yield lambda connection: _old_probe(settings)(connection, old[0])
        return
    may_be_old = not addresses.tell_versions
    if may_be_old and settings.sasl is None and settings.broker_version is not None:
        yield broker_version.verify
        for version in broker_version.RECHECK_VERSIONS:
            recheck = broker_version.Recheck(version)
            yield recheck.probe
            if recheck.is_broker_up:
                break
        else:
            return
    yield handshake.ask_versions
    yield handshake.ask_versions
    if may_be_old and (settings.sasl is None or settings.sasl.name == "GSSAPI"):
        yield _ask_only
        yield handshake.ask_versions
        yield _old_probe(settings)


def _old_probe(settings):
    return handshake.ask_metadata if settings.sasl is None else handshake.tell_tokens


def _ask_only(connection):
    return _old_probe(connection.settings)(connection, {})


@gen.coroutine
def _open(host, port, settings, alive, probe, deadline, addresses, silent):
    """(Connection, None) at the first of the name's addresses where one opens, or (Connection, BrokerConnectionError).

    Who is refused isn't refused again elsewhere: that may lock the account. Addresses that say nothing are added to
    `silent`, and aren't tried while there are others.
    """
    tried, failures = set(silent), []

    def choose(found):
        return addresses.in_order([each for each in found if each not in tried] or found)

    while True:
        connection = _begin(host, port, settings, alive)
        try:
            yield connection.open(probe, deadline, choose)
            raise gen.Return((connection, None))
        except BrokerConnectionError as error:
            failure = error
        is_late, peer = isinstance(failure, RequestTimeoutError), connection.peer
        # What tells most is raised: an address that can't be reached says nothing of the broker at another.
        failures.append(((failure.permanent, peer is not None, not is_late), len(failures), failure))
        if peer is not None:
            addresses.failed(peer)
            tried.add(peer)
            if is_late:
                silent.add(peer)
        if not connection.others or isinstance(failure, AuthenticationError) or failure.stage == "closed":
            raise gen.Return((connection, max(failures)[-1]))


def _begin(host, port, settings, alive):
    connection = Connection(host, port, settings)
    connection.siblings = alive
    connection.on_fail.append(alive.discard)
    alive.add(connection)
    return connection


@gen.coroutine
def _opens(connection, deadline):
    """Whether the broker answers a connection, which is closed again."""
    try:
        yield connection.open(handshake.ask_versions, deadline)
    except KielError:
        raise gen.Return(False)
    connection.close()
    raise gen.Return(True)


class _Alive(set):
    """Connections that are opening or open; once it ``is_over``, whichever would follow is closed, too."""

    is_over = False

    def add(self, connection):
        super(_Alive, self).add(connection)
        if self.is_over:
            connection.close()


class Attempts(object):
    """Opens connections, one at a time to an address: who asks meanwhile shares its failure.

    What trying again can't mend, like a refused password, is raised again for a while without asking the broker: it may
    lock the account. ``alive`` are all connections that are opening or open.
    """

    def __init__(self, settings):
        self.alive = _Alive()
        self._settings = settings
        self._opening = {}
        self._refusals = {}
        self._addresses = collections.defaultdict(reaching.Addresses)

    @gen.coroutine
    def connect(self, host, port):
        """A Connection that is ready; errors as of ``connect`` above."""
        address = host, port
        if address in self._opening:
            yield self._opening[address]
        refusal = self._refusals.get(address)
        if refusal is not None and clock.now() < refusal.until:
            # Without the traceback, which would get longer each time.
            six.reraise(type(refusal.error), refusal.error, None)
        opening = futures.keep_quiet(connect(host, port, self._settings, self.alive, self._addresses[address]))
        self._opening[address] = opening
        try:
            opened = yield opening
        except BrokerConnectionError as error:
            self._note(address, error)
            raise
        finally:
            if self._opening.get(address) is opening:
                del self._opening[address]
        self._refusals.pop(address, None)
        broker_version.warn_of_mismatch(opened)
        opened.on_fail.append(lambda broken: self._broke(address, broken))
        raise gen.Return(opened)

    def _broke(self, address, broken):
        self._note(address, broken.cause)
        if isinstance(broken.cause, RequestTimeoutError):
            # (Who hangs up may just start anew.)
            self._addresses[address].failed(broken.peer)

    def _note(self, address, error):
        if error.permanent:
            count = self._refusals[address].count + 1 if address in self._refusals else 0
            pause = backoff.delay(count, FIRST_SECONDS, MOST_SECONDS, random.random())
            self._refusals[address] = _Refusal(error, count, clock.now() + pause)
