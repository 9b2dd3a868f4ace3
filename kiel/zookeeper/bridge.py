"""The one way between kazoo, which works on threads of its own, and the IOLoop.

Requests go out by kazoo's asynchronous methods. What comes of them, its watches and the news of its connection are
handed to the loop, where all else runs: no thread of kazoo's ever sees anything of kiel's or of the application's.
"""

import collections
import logging
import re
import threading
from typing import TYPE_CHECKING

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionClosedError, NoNodeError, RolledBackError, RuntimeInconsistency
from kazoo.protocol.serialization import SASL, Auth, CloseInstance, Connect
from kazoo.protocol.states import KeeperState
from tornado import ioloop
from tornado.concurrent import Future

from kiel.runtime import clock, escaping, futures
from kiel.zookeeper.poll_handler import PollHandler

if TYPE_CHECKING:
    from typing import Any, FrozenSet, Optional, Tuple  # noqa: F401

log = escaping.logger(__name__)

# Seconds between two attempts to connect, at most
MOST_PAUSE = 1.0

# How long stop() may block if it cannot start a thread
BLOCKING_STOP_SECONDS = 2.0

# A server that is just starting may never answer an attempt to connect, and the session would end meanwhile. So that
# many fit in its time-out, if each has so many seconds then.
ATTEMPTS, LEAST_SECONDS = 3, 2.0

SESSION_TIMEOUT = "negotiated session timeout"

# kazoo logs these as warnings for every attempt to connect. Link logs one warning for the whole outage instead.
CONNECTION_ERRORS = ("Connection dropped", "Connection time-out", "Cannot resolve")
RECONNECTING = CONNECTION_ERRORS + ("Transition to CONNECTING", "Failed connecting to Zookeeper")

# kazoo logs each request at DEBUG. These contain the user's credentials or the session's password.
SECRET_REQUESTS = (Auth, SASL, Connect)
SESSION_PASSWORD = "session_passwd"


class _Watch(collections.namedtuple("_Watch", ("tell", "watch"))):
    """Has `watch` called on the loop. Those of the same one are equal, so that kazoo calls it once."""

    def __call__(self, event):
        self.tell(self.watch)


class Response(Future):  # type: ignore[type-arg]
    """The Future of a request. ``received_at`` is when kazoo's thread got the response, however busy the event loop."""

    received_at = float("inf")


class Bridge(object):
    """A KazooClient, as seen from the IOLoop that is current when it starts.

    :param hosts: "host:port,host:port", with a chroot behind them if wanted
    :param session_seconds: the session's time-out
    :param options: what KazooClient takes besides, by name
    :param on_state: called on the loop whenever the connection changes: with a KazooState, the session's id (None
        where there is none), and the time-out in seconds that ZooKeeper has granted it (None if unknown)
    :param max_log_level: kazoo's messages above this level are logged at this level
    """

    def __init__(self, hosts, session_seconds, options, on_state, max_log_level=logging.CRITICAL):
        self._loop, self._asked = None, set()
        self._told, self._is_coming = collections.deque(), False  # what the loop hears next, and whether it was told to
        self._turn, self._has_ended, self.was_refused = threading.Lock(), False, False
        self.state_changes = 0  # counted on kazoo's thread, so it is current even if the event loop was blocked
        # kazoo's own would wait up to an hour after a long time without ZooKeeper.
        pauses = dict(max_tries=-1, delay=0.1, backoff=2, max_delay=MOST_PAUSE)
        if options.get("handler") is not None:
            pauses["sleep_func"] = options["handler"].sleep_func
        options.setdefault("connection_retry", pauses)
        self._on_state, self._log = on_state, KazooLogParser(logging.getLogger("kazoo.client"), {})
        self._log.max_level = max_log_level
        # kazoo shares the session's time-out out among its hosts.
        attempts = min(ATTEMPTS, int(session_seconds / LEAST_SECONDS))
        hosts = ",".join([hosts] * max(1, attempts // (hosts.count(",") + 1)))
        self._host_count = hosts.count(",") + 1
        self._options = dict(hosts=hosts, timeout=session_seconds, logger=self._log, **options)
        self._client = self._new_client()
        self._client.add_listener(self._state_changed)

    def _new_client(self, **changes):
        # type: (**Any) -> KazooClient
        handler = self._options.get("handler") or PollHandler()
        return KazooClient(**dict(self._options, handler=handler, **changes))

    @property
    def is_nobody_there(self):
        """Whether all of its addresses have refused a connection, one after the other."""
        return self._log.refusals >= self._host_count

    @property
    def is_connected(self):
        """Whether kazoo is connected now. A busy event loop calls `on_state` later."""
        return self._client.connected

    @property
    def connection_error_suffix(self):
        """kazoo's latest connection error in parentheses, to append to a message; or an empty string."""
        error = self._log.connection_error
        return "" if error is None else " (%s)" % error

    def start(self):
        """Begin to connect; `on_state` tells when that has worked, however long it takes."""
        self._loop = ioloop.IOLoop.current()
        self._client.start_async()

    def _state_changed(self, state):
        """On kazoo's thread."""
        self.state_changes += 1
        self.was_refused = self._client.client_state == KeeperState.AUTH_FAILED
        session_id, _ = self._client.client_id or (None, None)
        self._tell(self._on_state, state, session_id, self._log.session_seconds)

    def call(self, method, *arguments, **options):
        """A Future of what one of KazooClient's methods gives ("get", "create", ...), or of its KazooException.

        A `watch` is called on the loop, with nothing. The text of a NoNodeError is the request's path.
        """
        if options.get("watch") is not None:
            options["watch"] = _Watch(self._tell, options["watch"])
        return self._result(lambda: getattr(self._client, method + "_async")(*arguments, **options), [arguments[0]])

    def transact(self, operations):
        """Do all of [(one of TransactionRequest's methods, its arguments)], or none of them: a Future of None.

        It has the exception of the first one that couldn't be done.
        """
        transaction = self._client.transaction()
        for method, arguments in operations:
            getattr(transaction, method)(*arguments)
        paths = [arguments[0] for _, arguments in operations]
        return self._result(transaction.commit_async, paths, _first_error)

    def _result(self, send, paths, error_in=None):
        """Return a Future of the request that `send` issues; `error_in` finds an exception in its value, or None."""
        future = futures.keep_quiet(Response())
        if self._has_ended:
            # A stopped kazoo may never complete it, and the pending requests may have been rejected already.
            futures.reject(future, _closed_error())
            return future
        asked = send()
        self._asked.add(future)
        future.add_done_callback(self._asked.discard)
        asked.rawlink(lambda ended: self._tell(_settle, future, ended, paths, error_in, clock.now()))
        return future

    @property
    def has_given_up(self):
        """Whether kazoo connects no more, though it wasn't told to end: it was refused, or knows no host's address."""
        # (Its public state is the same before it has begun.)
        stopped = getattr(getattr(self._client, "_connection", None), "connection_stopped", None)
        return self.was_refused if stopped is None else stopped.is_set()

    def restart(self):
        """Have kazoo begin anew; a Future of when it does."""
        return self._do(self._start_again)

    def _start_again(self):
        # (After a stop() the next session would be closed at once.)
        if self.has_given_up and not self._has_ended:
            self._client.start_async()

    def replace_client(self):
        """Stop kazoo, which reports the session as lost, and connect with a client that has seen no transaction."""
        self._do(self._stop_client, self._start_new_client)

    def _start_new_client(self):
        if not self._has_ended:
            self._client = self._new_client(client_id=None)
            self._client.add_listener(self._state_changed)
            self._client.start_async()

    def _stop_client(self):
        self._client.stop()
        self._client.close()

    def stop(self):
        """A Future of the session's end."""
        self._has_ended = True
        try:
            return self._do(self._stop_client)
        except RuntimeError:  # The process has reached its thread limit, or Python is finalizing.
            self._close_session(BLOCKING_STOP_SECONDS, is_requested=False)
            self.leave_nobody_waiting()
            return futures.resolved(None)

    def stop_before_exit(self, seconds):
        """Close a connected session, and block until it has ended, for at most `seconds`.

        kazoo's stop() has no timeout.
        """
        self._close_session(seconds, is_requested=self._has_ended)

    def _close_session(self, seconds, is_requested):
        client, disconnected = self._client, threading.Event()
        client.add_listener(lambda _: disconnected.set())
        if not client.connected:
            return
        if is_requested:
            disconnected.wait(seconds)
            return
        self._has_ended = True
        client._call(CloseInstance, client.handler.async_result())  # noqa: SLF001
        disconnected.wait(seconds)

    def _do(self, *steps):
        """kazoo waits in these, so that they need a thread, which is there for nothing else."""
        done = Future()
        thread = threading.Thread(target=self._wait_for, args=(done, steps), name="kiel-zookeeper")
        thread.daemon = True
        thread.start()
        return done

    def _wait_for(self, done, steps):
        error = None
        try:
            with self._turn:
                for step in steps:
                    step()
        except Exception as failure:
            error = failure
        self._tell(self._over, done, error)

    def _over(self, ended, error):
        self.leave_nobody_waiting()
        if error is not None:
            log.warning("kazoo failed, so the ZooKeeper session remains until it times out: %r", error)
        futures.resolve(ended, None)

    def leave_nobody_waiting(self):
        """What comes in while kazoo ends may be told to nobody."""
        for future in list(self._asked):
            futures.reject(future, _closed_error())

    def _tell(self, callback, *arguments):
        """Have it called on the loop, which is woken once for all that comes meanwhile."""
        self._told.append((callback, arguments))
        if not self._is_coming:
            self._is_coming = True
            # (A loop that is closed by now doesn't take it, and says nothing.)
            self._loop.add_callback(self._listen)

    def _listen(self):
        # (First, since more may come at any time.)
        self._is_coming = False
        for _ in range(len(self._told)):
            callback, arguments = self._told.popleft()
            self._loop.add_callback(callback, *arguments)


def _closed_error():
    return ConnectionClosedError("the ZooKeeper session was closed")


def _settle(future, ended, paths, error_in, received_at):
    future.received_at = received_at
    if not ended.successful():
        futures.reject(future, _with_path(ended.exception, paths[0]))
    elif error_in is None:
        futures.resolve(future, ended.value)
    else:
        error = error_in([_with_path(result, path) for result, path in zip(ended.value, paths)])
        futures.resolve(future, None) if error is None else futures.reject(future, error)


def _with_path(result, path):
    """kazoo's NoNodeError has no text."""
    return NoNodeError(path) if isinstance(result, NoNodeError) else result


def _first_error(results):
    """Of a transaction that has failed each operation has an error: those beside the cause say just that."""
    errors = [each for each in results if isinstance(each, Exception)]
    causes = [each for each in errors if not isinstance(each, (RolledBackError, RuntimeInconsistency))]
    return (causes or errors or [None])[0]


class KazooLogParser(logging.LoggerAdapter):  # type: ignore[type-arg]
    """The logger of one KazooClient, which extracts from its messages the facts that kazoo's API does not expose.

    It runs on kazoo's threads, so an unexpected message must not raise.
    ``session_seconds`` is the session timeout that ZooKeeper negotiated, or None if no message has reported it.
    ``refusals`` counts the consecutive connection attempts that were refused.
    """

    session_seconds = None  # type: Optional[float]
    refusals = 0
    connection_error = None  # type: Optional[str]
    _startup_errors = frozenset()  # type: FrozenSet[str]
    max_level = logging.CRITICAL

    def log(self, level, text, *arguments, **options):  # type: ignore[override]
        # type: (int, object, *Any, **Any) -> None
        template = text if isinstance(text, str) else ""
        if SESSION_TIMEOUT in template:
            found = re.search(SESSION_TIMEOUT + r": (\d+)$", _format(template, arguments), re.MULTILINE)
            self.session_seconds = int(found.group(1)) / 1000.0 if found else None
        if level >= logging.WARNING:
            is_refusal = template.startswith("Connection dropped") and "refused" in _format(template, arguments)
            self.refusals = self.refusals + 1 if is_refusal else 0
        if template.startswith(CONNECTION_ERRORS):
            self.connection_error = _format(template, arguments)
        if template.startswith(RECONNECTING) and not self._is_new_startup_error(_format(template, arguments)):
            level = min(level, logging.INFO)
        if SESSION_PASSWORD in template:
            return
        arguments = tuple(type(each).__name__ if isinstance(each, SECRET_REQUESTS) else each for each in arguments)
        self.logger.log(min(level, self.max_level), text, *arguments, **options)

    def _is_new_startup_error(self, message):
        # type: (str) -> bool
        """An address that fails before the first session may be wrong, which the other hosts would hide."""
        if self.session_seconds is not None or not message.startswith(CONNECTION_ERRORS):
            return False
        is_new = message not in self._startup_errors
        self._startup_errors |= {message}
        return is_new


def _format(template, arguments):
    # type: (str, Tuple[Any, ...]) -> str
    try:
        return template % arguments
    except (TypeError, ValueError):  # The log handler reports a malformed message.
        return template
