"""A group whose members, each a process of its own, come, go, and are killed, while records flow all the time."""
import json
import os
import random
import signal
import sys
import time
import uuid

from tornado import gen

from kiel import Producer
from kiel.protocol.coordinator import GroupCoordinatorRequest
from tests.support import admin, group_log, process
from tests.support.waiting import until

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
PARTITIONS = 6
SESSION_MS = 6000
RECORDS_PER_SECOND, PAUSE_SECONDS = 500, 0.03
# Each partition gets a record at least so often, unless something holds the producer or the broker up.
STEP_SECONDS = 2 * PAUSE_SECONDS

LEAST_MEMBERS, MOST_MEMBERS, USUAL_MEMBERS = 1, 4, 3
SETTLE_SECONDS = 90
# Caught up is who has no more than this to handle of a partition: what comes in 0.1 s.
NEARLY = 9

SHORT = {"members": 3, "comes": 1, "goes": 1, "kills": 1}
FULL = {"members": 3, "comes": 14, "goes": 8, "kills": 8}


def plan(chance, comes, goes, kills, members):
    """A list of "come", "go" and "kill" in random order that keeps between 1 and 4 members, and mostly 3, at work.

    Brokers that have just started are slow when they first have to do something, so it doesn't begin with a loss.
    """
    kinds = ["come"] * comes + ["go"] * goes + ["kill"] * kills
    while True:
        chance.shuffle(kinds)
        counts = [members]
        for kind in kinds:
            counts.append(counts[-1] + (1 if kind == "come" else -1))
        # Each round changes the number by one: more than every other time it can't be the same.
        usual = sum(count == USUAL_MEMBERS for count in counts)
        is_allowed = LEAST_MEMBERS <= min(counts) and max(counts) <= MOST_MEMBERS
        if kinds[0] == "come" and is_allowed and usual >= len(kinds) // 3:
            return kinds


@gen.coroutine
def checkpoint(consumer, topic, flow):
    """Wait until the consumer's group has committed the records produced so far. Return the committed offsets."""
    yield until(lambda: len(flow.ends) == flow.partitions)
    ends = dict(flow.ends)
    while True:
        committed = yield consumer.committed(topic, sorted(ends))
        if all((committed[partition] or 0) > last for partition, last in ends.items()):
            return committed
        yield gen.sleep(0.05)


class MemberProcess(object):
    """A member that runs; `close` ends it, however it is. `module` is the program: group_member.py, or one like it.

    `root` is where that and kiel are found.
    """

    def __init__(self, directory, name, settings, module="tests.support.group_member", root=ROOT):
        self.name = name
        self._path = os.path.join(directory, name + ".log")
        self._read, self._rest = 0, b""
        self._server = process.Server("kiel-member-")
        given = json.dumps(dict(settings, name=name, log=self._path))
        python = ["env", "PYTHONPATH=" + root, sys.executable]
        self._server.start(python + ["-m", module, given])

    @property
    def running(self):
        return self._server.running

    def news(self):
        """The events that it has logged since it was asked last."""
        if not os.path.exists(self._path):
            return []
        with open(self._path, "rb") as log:
            log.seek(self._read)
            text = log.read()
        self._read += len(text)
        events, self._rest = group_log.parse(self._rest + text)
        return events

    def terminate(self):
        os.kill(self._server.pid, signal.SIGTERM)

    def kill(self):
        self._server.kill()

    def pause(self):
        """SIGSTOP: it does nothing until `resume`."""
        self._server.pause()

    def resume(self):
        self._server.resume()

    def output(self):
        return self._server.log()

    def close(self):
        self._server.close()


class Flow(object):
    """Produces numbered records all the time, in turn to all partitions.

    `appended` is {(partition, offset): when the broker took it, by its own clock} of what was acknowledged, `ends`
    {partition: the last offset}. The topic needs message.timestamp.type=LogAppendTime for that. `failures` are the
    errors of what wasn't: it may be in the topic all the same. `partitions` is how many the topic has.
    """

    def __init__(self, brokers, topic):
        self._producer, self._topic = Producer(brokers), topic
        self.appended, self.ends, self.failures, self.running = {}, {}, [], True
        self.partitions = PARTITIONS
        self._under_way = 0

    @gen.coroutine
    def run(self):
        yield self._producer.connect()
        number, began = 0, time.time()
        while self.running:
            while number < (time.time() - began) * RECORDS_PER_SECOND:
                partition = number % self.partitions
                self._under_way += 1
                self._producer.produce(self._topic, number, partition=partition).add_done_callback(self._ended)
                number += 1
            yield gen.sleep(PAUSE_SECONDS)
        while self._under_way:
            yield gen.sleep(PAUSE_SECONDS)
        yield self._producer.close()

    def _ended(self, produced):
        self._under_way -= 1
        if produced.exception() is not None:
            self.failures.append(produced.exception())
            return
        placed = produced.result()
        self.appended[placed.partition, placed.offset] = placed.timestamp / 1000.0
        self.ends[placed.partition] = max(placed.offset, self.ends.get(placed.partition, -1))


class Standing(object):
    """How the group stands, by the events so far."""

    def __init__(self):
        self.owned, self.handled, self.last_change = {}, {}, float("-inf")

    def follow(self, event):
        kind, held = event["kind"], self.owned.setdefault(event["member"], set())
        if kind == "handled":
            for partition, _, last in event["ranges"]:
                self.handled[partition] = max(last, self.handled.get(partition, (-1,))[0]), event["time"]
            return
        self.last_change = max(self.last_change, event["time"])
        if kind == "take":
            held.update(event["partitions"])
        elif kind in ("release", "lost"):
            held.difference_update(event["partitions"])
        elif kind != "told":
            del self.owned[event["member"]]

    def is_settled(self, members, partitions, since, ends, flowing):
        """Whether these members, and each of them, have all of so many partitions, and have caught up after all changes
        with those that are `flowing`."""
        owned = {member: held for member, held in self.owned.items() if held}
        if set(owned) != set(members) or sorted(sum(map(sorted, owned.values()), [])) != list(range(partitions)):
            return False
        latest = max(self.last_change, since)
        return all(
            partition in self.handled
            and self.handled[partition][0] >= ends.get(partition, 0) - NEARLY
            and self.handled[partition][1] > latest
            for partition in flowing
        )


class Trial(object):
    """`settings` are those of the members (see group_member.py) but for the name and the log.

    `root` is where members that come find their code.
    """

    root = ROOT

    def __init__(self, servers, directory, seed, settings):
        self.events, self.rounds = [], []
        self._chance = random.Random(seed)
        self.version = servers.version
        self._servers, self._directory = servers, str(directory)
        self._settings = dict(settings, brokers=servers.bootstrap)
        self.flow = Flow(servers.bootstrap, settings["topic"])
        self._processes, self.live = [], []
        self._standing = Standing()
        self._coordinator_port = self._flowing = None

    @classmethod
    def on_new_topic(cls, servers, directory, seed, protocol=None, **options):
        """Create a topic and return a trial for it. `protocol` names an assignor, and consumers get `options`."""
        name = "trial-%s" % uuid.uuid4().hex
        servers.create_topic(name, PARTITIONS, len(servers.bootstrap), {"message.timestamp.type": "LogAppendTime"})
        options["auto_offset_reset"] = "earliest"
        return cls(servers, directory, seed, {"group": name, "topic": name, "protocol": protocol, "options": options})

    def summary(self):
        return group_log.summary(self.events, self.flow.appended)

    def close(self):
        """End whatever runs still."""
        for each in self._processes:
            each.close()

    @gen.coroutine
    def run(self, members, comes, goes, kills):
        """Begin with so many members, go through so many rounds of each kind, and end in order when all is handled."""
        yield self._begin(members)
        for kind in plan(self._chance, comes, goes, kills, members):
            yield self._round(kind)
            yield self._rest()
        self._end_round(time.time())
        yield self._end()

    @gen.coroutine
    def _begin(self, members):
        self._flowing = self.flow.run()
        for _ in range(members):
            self._come()
        yield self._settle(time.time())
        yield self._rest()

    @gen.coroutine
    def _end(self):
        self.flow.running = False
        yield self._flowing
        assert self.flow.failures == []
        yield self._until(self._is_all_handled, "all records are handled")
        while self.live:
            yield self._go()

    def _rest(self):
        return gen.sleep(self._chance.uniform(0.1, 0.5))

    @gen.coroutine
    def _round(self, kind):
        began = time.time()
        if kind == "kill":
            member, began = self._kill()
        else:
            member = self._come() if kind == "come" else self._terminate()
        self._end_round(began)
        self.rounds.append(group_log.Round(kind, member.name, began, None))
        if kind == "go":
            yield self._until(lambda: not member.running, "%s has ended" % member.name)
        yield self._settle(began)

    def _end_round(self, now):
        if self.rounds:
            self.rounds[-1] = self.rounds[-1]._replace(ended=now)

    def _come(self):
        member = MemberProcess(self._directory, "m%d" % len(self._processes), self._settings, root=self.root)
        self._processes.append(member)
        self.live.append(member)
        return member

    def _pick(self):
        return self.live.pop(self._chance.randrange(len(self.live)))

    def _kill(self):
        member = self._pick()
        member.kill()
        killed = time.time()
        self._read_logs()
        self._note(dict(time=killed, member=member.name, kind="killed", committed=self.committed()))
        return member, killed

    def _terminate(self):
        member = self._pick()
        member.terminate()
        return member

    @gen.coroutine
    def _go(self):
        member = self._terminate()
        yield self._until(lambda: not member.running, "%s has ended" % member.name)

    @gen.coroutine
    def _settle(self, since, flowing=None):
        names, partitions = [member.name for member in self.live], self.flow.partitions
        flowing = range(partitions) if flowing is None else flowing
        yield self._until(
            lambda: self._standing.is_settled(names, partitions, since, self.flow.ends, flowing), "%s share all" % names
        )

    def _is_all_handled(self):
        return {partition: last for partition, (last, _) in self._standing.handled.items()} == self.flow.ends

    @gen.coroutine
    def _until(self, condition, what, seconds=SETTLE_SECONDS):
        end = time.time() + seconds
        while True:
            self._read_logs()
            if condition():
                return
            if self.flow.running and self._flowing.done():
                self._flowing.result()
            ended = [member.name for member in self.live if not member.running]
            if ended or time.time() > end:
                why = "%s ended by themselves" % ended if ended else "not within %d s" % seconds
                raise AssertionError("%s: %s\n%s\n%s" % (what, why, self._standing.__dict__, self.output()))
            yield gen.sleep(0.03)

    def _read_logs(self):
        for member in self._processes:
            for event in member.news():
                self._note(event)

    def _note(self, event):
        self.events.append(event)
        self._standing.follow(event)

    def committed(self):
        """{partition: the offset that the group has committed, or None}"""
        return {partition: offset for partition, (offset, _) in self.commits().items()}

    def commits(self):
        """{partition: (the offset that the group has committed, or None, and the text that is kept with it)}"""
        group = self._settings["group"]
        if self._coordinator_port is None:
            asked = GroupCoordinatorRequest(coordinator_keys=[group])
            self._coordinator_port = admin.call(self._servers.port(1), asked.for_version(2), 2).port
        return admin.commits(self._coordinator_port, group, self._settings["topic"], range(self.flow.partitions))

    def standstills(self):
        """How long partitions stood still while the machine and its brokers didn't."""
        appended = self.flow.appended
        found = group_log.standstills(self.events, appended, STEP_SECONDS)
        return group_log.without_stalls(found, appended, STEP_SECONDS)

    def output(self):
        """What the members have written to stderr, the last of it."""
        return "\n".join("-- %s:\n%s" % (member.name, member.output()[-3000:]) for member in self._processes)
