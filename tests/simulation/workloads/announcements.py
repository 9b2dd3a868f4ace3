"""Follows a member's rebalance callbacks, which must agree with each other and with its batches: docs/groups.rst."""


class Announcements:
    """``partitions`` are those that the callbacks have assigned, and not revoked or reported as lost.

    They may be delivered once a post_rebalance_callback has succeeded for them.
    """

    def __init__(self, process):
        self.partitions = set()
        self._process = process
        self._accepted = set()
        # {loop's topic: (its call, the partitions that the call may deliver)}
        self._calls = {}

    def _violate(self, kind, text):
        self._process.world.history.violate(kind, f"{self._process.name} {text}")

    def assigned(self, new):
        self.partitions = set(new)
        self._accept(self._accepted)

    def succeeded(self, new):
        # A callback that kiel has stopped waiting for may finish after its successor.
        self._accept(self._accepted.union(new))

    def revoked(self, tps):
        if not tps <= self.partitions:
            self._violate("unassigned partition revoked", f"revokes {sorted(tps)}, but has {sorted(self.partitions)}")
        self.assigned(self.partitions - tps)

    def _accept(self, tps):
        self._accepted = self.partitions.intersection(tps)
        for topic, (call, _) in self._calls.items():
            if not call.done():
                self._calls[topic] = call, self._accepted

    def call_started(self, topic, call):
        self._calls[topic] = call, self._accepted

    def call_returned(self, topic, batch):
        _, allowed = self._calls.pop(topic)
        for tp in sorted({(record.topic, record.partition) for record in batch} - allowed):
            self._violate("unassigned partition delivered", f"received {tp}, but had {sorted(allowed)}")
