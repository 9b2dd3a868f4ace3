"""Reports each consumer group's lag and problems at /health."""

import logging
import time

from tornado import gen, web

import kiel

log = logging.getLogger("shop")

MAX_AGE_SECONDS = 10


class EndOffsets:
    """Polls Kafka, because an idle topic and a cut network look the same."""

    def __init__(self):
        self.by_partition = {}
        self.updated_at = 0

    @gen.coroutine
    def poll(self, consumer):
        while not consumer.closing:
            try:
                self.by_partition = yield consumer.end_offsets("orders")
                self.updated_at = time.time()
            except kiel.ClosedError:
                return
            except kiel.KielError as error:
                log.warning("cannot look up the end offsets: %s", error)
            yield gen.sleep(1)

    def lag(self, positions):
        """Return the total lag of {partition: position}, or None if it is unknown."""
        if time.time() - self.updated_at > MAX_AGE_SECONDS:
            return None
        ends = self.by_partition
        return sum(max(0, end - positions.get(each, end)) for each, end in ends.items())


class Health(web.RequestHandler):
    def initialize(self, members, end_offsets):
        self.members = members
        self.end_offsets = end_offsets

    def get(self):
        self.write({each.group_name: self.report(each) for each in self.members})

    def report(self, member):
        health = member.health()
        lag = self.end_offsets.lag(member.offsets.get("orders", {}))
        problems = []
        if lag is None:
            problems.append("Kafka does not report the end offsets")
        if health["state"] not in ("connected", "stable"):  # Grouped, ManagedConsumer
            problems.append("the group membership is " + health["state"])
        if "retrying" in health:
            failure = health["retrying"]["orders"]
            problems.append("retrying for %d s" % (failure["retrying_ms"] / 1000))
        producer_health = self.settings["producer"].health()
        for each in health.get("refused", []) + producer_health.get("refused", []):
            problems.append("Kafka refuses %(request)s requests: %(error)s" % each)
        if self.settings.get("order_error"):  # "refused" has only retriable errors
            problems.append("the last order failed: " + self.settings["order_error"])
        return {"lag": lag, "problems": problems}
