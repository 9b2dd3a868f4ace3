"""Runs a row of the failure table in its own processes, on the embedded servers, and observes it from outside."""

import contextlib
import errno
import fcntl
import http.client
import os
import queue
import signal
import sys
import threading

from kiel.testing.state.share_group import ShareGroup
from tests.docs import blocks, host_packages, service_listings
from tests.support import group_znodes, process
from tests.support.kafka import free_ports
from tests.support.waiting import TIMEOUT_SECONDS, block_until

PARTITIONS = 0, 1
# A shell ignores SIGINT in a background job, and the job's children inherit that.
WITH_SIGINT = "import os, signal, sys; signal.signal(signal.SIGINT, signal.SIG_DFL); os.execvp('env', sys.argv[1:])"


class Requests:
    """Sends HTTP requests in order, in a thread, once the service listens."""

    def __init__(self, port):
        self._port = port
        self._queue = queue.Queue()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def send(self, request, arguments=""):
        self._queue.put(request.split() + [arguments])

    def close(self):
        self._closed.set()
        self._queue.put(None)
        self._thread.join()

    def _run(self):
        for method, path, arguments in iter(self._queue.get, None):
            while not self._closed.is_set() and not self._is_answered(method, path, arguments):
                self._closed.wait(0.05)

    def _is_answered(self, method, path, arguments):
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port)) as connection:
            try:
                connection.request(method, path + "?" + arguments, arguments if method == "POST" else None, headers)
                connection.getresponse().read()
            except OSError, http.client.HTTPException:
                return False
        return True


class RunningService:
    def __init__(self, listing, cluster, zookeeper):
        self.listing = listing
        self.cluster = cluster
        self._zookeeper = zookeeper
        self._files = listing.files()
        self._server = process.Server("kiel-listing-")
        self._process_group = None
        (self._port,) = free_ports(1)
        self._requests = Requests(self._port)
        self.log = self._server.log
        for producer in "kiel.Producer", "kiel.BlockingProducer":
            self.wrap(producer, "probe.shared(%s)")
        for name in "events", "queue", "running":
            self._append(name, "")
        for topic in listing.topic, "invoices", "rejects", "quotes.replies", self.dead_letter_topic:
            cluster.create_topic(topic, len(PARTITIONS))
        cluster._call(self._start_group_at_zero)

    @property
    def dead_letter_topic(self):
        return "dlq.%s.%s" % (self.listing.group, self.listing.topic)

    def _start_group_at_zero(self, store):
        """Some listings start a new group at the end of the topic."""
        name = self.listing.group
        partitions = [(self.listing.topic, each) for each in PARTITIONS]
        if any("ShareConsumer" in code for code in self._files.values()):
            store.state.groups[name] = ShareGroup(store.state, name)
            for tp in partitions:
                store.state.groups[name].reset(tp, 0)
        else:
            store.state.group(name).commit({tp: (0, "", -1) for tp in partitions})

    def _append(self, name, text):
        path = os.path.join(self._server.directory, name)
        if not os.path.isdir(os.path.dirname(path)):
            os.makedirs(os.path.dirname(path))
        with open(path, "a") as target:
            target.write(text)

    def _with_addresses(self, text):
        text = text.replace("listen(8888)", 'listen(8888, "127.0.0.1")').replace("8888", str(self._port))
        text = text.replace("localhost:9092", self.cluster.bootstrap)
        return text.replace("localhost:2181", self._zookeeper.hosts[0])

    # -- acting

    def wrap(self, function, template):
        """Make the listing call `template % function` instead of `function`."""
        for name, code in self._files.items():
            self._files[name] = code.replace(function + "(", template % function + "(")

    def start(self, command=None):
        for name, code in self._files.items():
            self._append(name, "import probe\n" + self._with_addresses(code))
        self._append("probe.py", blocks.page("tests/docs/service_probe.py"))
        directory = self._server.directory
        path = [directory, blocks.ROOT] + ([host_packages.directory()] if self.listing.needs_host else [])
        variables = ["PYTHONPATH=" + os.pathsep.join(path), "PYTHONUNBUFFERED=1", "C_FORCE_ROOT=1"]
        variables += ["%s=%s" % (name, directory) for name in ("HOME", "XDG_RUNTIME_DIR", "DASK_TEMPORARY_DIRECTORY")]
        arguments = self._with_addresses(command or self.listing.command).split()
        self._server.start([sys.executable, "-c", WITH_SIGINT, "env"] + variables + [sys.executable] + arguments)
        self._process_group = self._server.pid
        if self.listing.first_request:
            self._requests.send(self.listing.first_request)

    def submit(self, order_id, partition=0):
        if self.listing.loop:
            order = {"id": order_id, "to": order_id, "item": "book", "cents": 1, "quantity": 1}
            headers = {"correlation-id": order_id}
            key = "customer-%d" % partition
            self.cluster.produce(self.listing.topic, order, key=key, partition=partition, headers=headers)
        elif self.listing.source == service_listings.QUEUE:
            self._append("queue", order_id + "\n")
        else:
            self._requests.send(self.listing.source, "item=book&id=" + order_id)

    def release(self):
        self._append("release", "")

    def send_signal(self, number, to_all=False):
        """A terminal sends Ctrl-C to all processes, and a supervisor sends SIGTERM to the first."""
        if to_all or number == signal.SIGINT:
            os.killpg(self._process_group, number)
        else:
            os.kill(self._process_group, number)

    def close(self):
        if self._process_group is not None and not self.has_exited():
            try:
                os.killpg(self._process_group, signal.SIGKILL)
            except OSError as error:  # A Jupyter kernel has its own process group, and exits after its parent.
                if error.errno != errno.ESRCH:
                    raise
        self._requests.close()
        self._server.close()

    # -- observing

    def wait_for(self, condition, seconds=TIMEOUT_SECONDS):
        return block_until(condition, seconds)

    def wait_while_running(self, condition):
        self.wait_for(lambda: condition() or self.has_exited())
        assert condition(), "the service has exited"

    def has_exited(self):
        if self._server.running:
            return False
        with open(os.path.join(self._server.directory, "running")) as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                if error.errno != errno.EWOULDBLOCK:
                    raise
                return False
        return True

    def exit_status(self, seconds=TIMEOUT_SECONDS):
        self.wait_for(self.has_exited, seconds)
        return self._server.stop()

    def _events(self, kind):
        with open(os.path.join(self._server.directory, "events")) as events:
            return [line.split()[1:] for line in events if line.startswith(kind) and line.endswith("\n")]

    def reported(self, kind):
        """Return the order ids of the probe's events of this kind."""
        return [order_id for order_id, _ in self._events(kind)]

    def processes(self, kind):
        """Return the ids of the processes that have reported an event of this kind."""
        return {process_id for _, process_id in self._events(kind)}

    def committed_orders(self):
        def read_offsets(store):
            group = store.state.group(self.listing.group)
            if isinstance(group, ShareGroup):
                return {tp: window.start for tp, window in group.partitions.items()}
            return {tp: offset for tp, (offset, _) in group.offsets.items()}

        offsets = self.cluster._call(read_offsets)
        records = self.cluster.records(self.listing.topic)
        return [each.value["id"] for each in records if each.offset < offsets[each.topic, each.partition]]

    def members(self):
        members = self.cluster._call(lambda store: list(store.state.group(self.listing.group).members))
        path = "/kiel/groups/%s/members" % self.listing.group
        with group_znodes.session(self._zookeeper.hosts[0]) as client:
            return members + (client.get_children(path) if client.exists(path) else [])
