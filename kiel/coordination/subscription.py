"""Which topics a consumer shares with its group: a list of them, or all whose names match a pattern."""
import re

import six
from tornado import gen

from kiel import clock, escaping, settings
from kiel.exc import ConfigurationError, UnknownTopicError, UsageError

log = escaping.logger(__name__)

# Topics that don't exist are looked for so often.
MISSING_SECONDS = 1.0

# So long one is looked for that an expression had found: a broker that is behind may not have known it.
LOST_SECONDS = 30.0

# The default name of a retry topic of process(). A pattern matches these only if it contains "retry".
_RETRY_TOPIC = re.compile(r"retry\..+\.\d+m?s$")


class Subscription(object):
    """:param topics: a list, or a compiled regular expression; ConfigurationError if it is neither

    ``topics`` is the list, sorted: for an expression, of those that are there now.
    """

    def __init__(self, topics):
        self._pattern = _check_pattern(topics) if hasattr(topics, "match") else None
        self.topics = [] if self._pattern else _check_topics(topics)
        self._is_excluded = _is_retry_topic
        self._at_first = None  # {topic: the partitions that the first metadata told}, without those that went
        self._topic_ids = {}  # {topic of these: its id then, or None}
        self._lost = {}  # {topic that an expression had found and that is gone: until when it is looked for}

    def check(self, topic):
        """UsageError unless the topic belongs to the subscription."""
        if topic in self.topics and self._pattern is None:
            return
        settings.check_topic(topic)
        if self._pattern is None or not self._matches(topic):
            raise UsageError("this consumer is not subscribed to topic %s; its topics are %r" % (topic, self.topics))

    @property
    def is_open(self):
        """Whether there may be topics that nobody has named."""
        return self._pattern is not None

    def exclude(self, is_excluded):
        """Make a pattern ignore each topic for which ``is_excluded(topic, the pattern's text)`` is true."""
        self._is_excluded = is_excluded

    def _matches(self, topic):
        return self._pattern.match(topic) is not None and not self._is_excluded(topic, self._pattern.pattern)

    def follow(self, cluster):
        """Have the cluster ask for the topics' metadata; gives whether that can't wait for the next time."""
        for topic in self.topics:
            cluster.track(topic)
        if self._pattern is not None:
            cluster.wants = self._matches
        return self._pattern is not None

    def note(self, cluster):
        """Take down which partitions there are at first: what comes up later is new."""
        if self._at_first is None:
            self._at_first = {topic: frozenset(partitions) for topic, partitions in cluster.topics.items()}
        for topic in list(self._at_first):
            # (Brokers before Kafka 2.8 tell no ids.)
            topic_id = cluster.topic_ids.get(topic)
            if self._topic_ids.setdefault(topic, topic_id) is None:
                self._topic_ids[topic] = topic_id
            elif topic_id not in (None, self._topic_ids[topic]):
                self._forget(topic)

    def _forget(self, topic):
        """What comes under this name from now on is new."""
        self._at_first.pop(topic, None)
        self._topic_ids.pop(topic, None)

    def is_new(self, topic, partition):
        """Whether the first metadata told nothing of it. (The broker that gave that may have been behind.)"""
        return partition not in self._at_first.get(topic, ())

    def update(self, cluster):
        """Take in which topics there are; whether that is a change."""
        if self._pattern is None:
            return False
        before, self.topics = self.topics, sorted(topic for topic in cluster.topics if self._matches(topic))
        for topic in set(before).difference(self.topics):
            self._forget(topic)
            self._lost[topic] = clock.now() + LOST_SECONDS
        return self.topics != before

    @gen.coroutine
    def look_for_missing(self, consumer, tasks, more):
        """Find topics soon after they were made, those of ``more()`` too, until the consumer closes."""
        cluster, warned = consumer.cluster, set()
        while not consumer.closing:
            yield tasks.sleep_unless_closing(MISSING_SECONDS)
            missing = {topic for topic in self.topics + more() if topic not in cluster.topics}
            now = clock.now()
            self._lost = {topic: end for topic, end in self._lost.items() if topic not in cluster.topics and now < end}
            if (missing or self._lost) and not consumer.closing:
                yield cluster.heal()
            warned &= missing
            for topic in sorted(missing - warned - set(cluster.topics)):
                if isinstance(cluster.topic_errors.get(topic), UnknownTopicError):
                    log.warning(
                        "group %s: topic %s does not exist; waiting for it to be created", consumer.group_name, topic
                    )
                    warned.add(topic)


def _is_retry_topic(topic, pattern):
    return _RETRY_TOPIC.match(topic) is not None and "retry" not in pattern.lower()


def _check_pattern(pattern):
    if not isinstance(getattr(pattern, "pattern", None), six.string_types):
        raise ConfigurationError("topics must be a string pattern, not a bytes pattern")
    return pattern


def _check_topics(topics):
    if not isinstance(topics, (list, tuple, set, frozenset)) or not topics:
        raise ConfigurationError(
            "topics must be a non-empty list of names or a compiled regular expression, not %s"
            % settings.describe(topics)
        )
    for topic in topics:
        settings.check_topic(topic)
    return sorted(set(topics))
