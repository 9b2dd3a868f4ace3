"""Runs inside a service listing as the module ``probe``. It is the handler's work, and reports to the test in a file.

An order's id says what its handler does. "compute" lasts until the test creates the file ``release``.
"""

import fcntl
import os
import threading
import time

import kiel

DIRECTORY = os.path.dirname(os.path.abspath(__file__))

# The test can lock this file once every process of the service has exited.
_running = open(os.path.join(DIRECTORY, "running"), "a")
fcntl.flock(_running, fcntl.LOCK_SH)
_producers = []


def report(event, order_id="-"):
    with open(os.path.join(DIRECTORY, "events"), "a") as events:
        events.write("%s %s %d\n" % (event, order_id, os.getpid()))


def work(order_id, produces_last=True):
    if order_id in ("raise", "reject"):
        report("failing", order_id)
    if order_id == "raise":
        raise ValueError("the handler has a bug")
    if order_id == "reject":
        raise kiel.Reject("the order is invalid")
    if order_id == "compute":
        _produce_without_waiting("before")
        _compute()
    if produces_last:
        _produce_without_waiting(order_id)
    report("handled", order_id)


def _is_released():
    return os.path.exists(os.path.join(DIRECTORY, "release"))


def _compute():
    report("started")
    while not _is_released():
        sum(range(10000))


def _produce_without_waiting(name):
    # Bokeh runs its hooks' module twice, and uses only the first copy's clients.
    for producer in _producers[:1]:
        producer.produce("invoices", {"id": "accepted-" + name, "cents": 1})
        report("accepted", "accepted-" + name)


def _start_thread(target):
    threading.Thread(target=target, daemon=True).start()


def shared(producer_class):
    """Return a constructor whose producer `work` also uses."""

    def create(*arguments, **settings):
        _producers.append(producer_class(*arguments, **settings))
        return _producers[-1]

    return create


def counted(consumer_class):
    """Return a constructor that reports its process."""

    def create(*arguments, **settings):
        report("created")
        return consumer_class(*arguments, **settings)

    return create


def overriding(function, **overrides):
    return lambda *arguments, **options: function(*arguments, **dict(options, **overrides))


def submit_queued(submit):
    """Call `submit` in a thread with each order id that the test appends to the file ``queue``."""

    def follow():
        with open(os.path.join(DIRECTORY, "queue")) as queue:
            while True:
                line = queue.readline()
                if line:
                    submit(line.strip())
                else:
                    time.sleep(0.02)

    _start_thread(follow)
