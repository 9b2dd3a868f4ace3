"""A group on scripted brokers: applications that bear errors, and what the coordinator saw."""
import collections

from tornado import gen

from kiel.exc import KielError
from kiel.protocol import errors
from tests.support.batches import batch
from tests.support.clients import GROUP
from tests.support.scripted import ScriptedCluster

# In the order in which a member asks them
APIS = ("group_coordinator", "join_group", "sync_group", "offset_fetch", "heartbeat", "offset_commit", "leave_group")

# So often at most, in any one second, by API: LEAST_PAUSE in kiel.groups.base_state_machine, and the back-off above
MOST_PER_SECOND = dict.fromkeys(APIS, 11)
MOST_PER_SECOND.update(offset_commit=21, offset_fetch=21)


def code(name):
    """The number of an error; "UNKNOWN_CODE" is one that no Kafka has yet."""
    return 999 if name == "UNKNOWN_CODE" else errors.named(name).code


def scripted_group(brokers=2, **options):
    """A ScriptedCluster whose first broker coordinates, with five records in topic t's two partitions."""
    cluster = ScriptedCluster(brokers, **options)
    cluster.topics = {"t": {0: 1, 1: brokers}}
    append(cluster, 0, 1, 2, 3)
    append(cluster, 1, 4, 5)
    return cluster


def append(cluster, partition, *values, **where):
    cluster.append(where.get("topic", "t"), partition, batch([b"%d" % value for value in values]))


class Bearing(object):
    """An application that goes on asking for the next batch whatever it is told.

    ``values`` are what it has handled, ``told`` the errors; it looks for any topic unless one is given.
    """

    def __init__(self, consumer, topic=None):
        self.consumer, self.topic = consumer, topic
        self.records, self.told = [], []
        self._running = True
        self.ended = self._run()

    @gen.coroutine
    def _run(self):
        while self._running:
            try:
                self.records += yield self.consumer.consume_records(self.topic)
            except KielError as error:
                self.told.append(error)
                yield gen.sleep(0.01)

    @property
    def values(self):
        return [record.value for record in self.records]

    @property
    def names(self):
        """What it was told, by the errors' names."""
        return [getattr(error, "name", type(error).__name__) for error in self.told]

    @property
    def is_member(self):
        return self.consumer.health()["state"] == "stable"

    def leave_off(self):
        """Ask for no more batches."""
        self._running = False

    @gen.coroutine
    def stop(self, **options):
        """Finish, and close with all of it acknowledged."""
        self.leave_off()
        yield self.ended
        yield self.consumer.close(**dict(dict(acknowledge=True, timeout_ms=5000), **options))


class Once(object):
    """For ``ScriptedBroker.on``: gives `answer` to one request, which ``call`` is then; None before that.

    With `passed_over` it lets so many go by before.
    """

    def __init__(self, broker, api, answer, passed_over=0):
        self.call, self._answer = None, answer
        broker.on(api, [None] * passed_over + [self])

    def __call__(self, call):
        self.call = call
        return self._answer


def after(cluster, call, *apis):
    """The requests that came after `call` (a Call); of all APIs about groups if none is named."""
    seen = cluster.seen(*APIS)
    at = next(number for number, each in enumerate(seen) if each is call)
    return [each for each in seen[at + 1:] if not apis or each.api in apis]


def names_of(calls):
    return [call.api for call in calls]


def committed(cluster, group=GROUP):
    """{partition of t: offset} as the coordinator has them."""
    return {partition: offset for (_, partition), (offset, _) in cluster.group(group).offsets.items()}


def most_in_a_second(calls):
    """The most calls that came within any one second."""
    times = [call.time for call in calls]
    return max(sum(1 for other in times if time <= other < time + 1) for time in times)


def check_rates(cluster):
    """No second of the test may have seen more requests of a kind than MOST_PER_SECOND."""
    calls = collections.defaultdict(list)
    for call in cluster.seen(*APIS):
        calls[call.api].append(call)
    for api, made in calls.items():
        most = most_in_a_second(made)
        assert most <= MOST_PER_SECOND[api], "%d of %s in a second" % (most, api)


def check_commits(cluster):
    """Whoever is no member has nothing to commit: Kafka takes it all the same once the group is empty."""
    for call in cluster.seen("offset_commit"):
        assert call.body.generation_id_or_member_epoch >= 0 and call.body.member_id, call
