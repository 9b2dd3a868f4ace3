"""Follows a member's rebalance callbacks, which must agree with each other and with its batches: docs/groups.rst."""


class Announcements:
    """``partitions`` are those that the callbacks have assigned, and not revoked or reported as lost."""

    def __init__(self, process):
        self.partitions = set()
        self._process = process
        # {loop's topic: (its call, the partitions that the call may deliver)}
        self._calls = {}

    def _violate(self, kind, text):
        self._process.world.history.violate(kind, f"{self._process.name} {text}")

    def assigned(self, new):
        self._replace(set(new))

    def revoked(self, tps):
        if not tps <= self.partitions:
            self._violate("unassigned partition revoked", f"revokes {sorted(tps)}, but has {sorted(self.partitions)}")
        self._replace(self.partitions - tps)

    def _replace(self, partitions):
        self.partitions = partitions
        for topic, (call, _) in self._calls.items():
            if not call.done():
                self._calls[topic] = call, partitions

    def call_started(self, topic, call):
        self._calls[topic] = call, self.partitions

    def call_returned(self, topic, batch):
        _, allowed = self._calls.pop(topic)
        for tp in sorted({(record.topic, record.partition) for record in batch} - allowed):
            self._violate("unassigned partition delivered", f"received {tp}, but had {sorted(allowed)}")
