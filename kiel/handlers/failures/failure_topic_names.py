"""The names of a consumer group's retry and dead-letter topics."""

import re
from collections.abc import Collection, Iterable

from kiel import settings
from kiel.coordination.offsets.stranded_retry_warning import DELAY
from kiel.exc import ConfigurationError

# The delay of the retry topic for replayed records
REPLAY_DELAY = 0

# Characters reserved for the delay when a long default name is truncated
DELAY_CHARACTERS = 16

RENAME = "choose other names with the dead_letter_topic argument, or the retry_topic argument of process()"

_PLACEHOLDER = re.compile(r"\{(?:group|topic|delay)\}")
_ILLEGAL = re.compile("[^A-Za-z0-9._-]")


def check_template(setting: str, template: str | None, has_delay: bool) -> str | None:
    """Return a name template or None. Raises ConfigurationError if it is invalid."""
    if template is None:
        return None
    if not settings.text(setting, template) or _ILLEGAL.search(_PLACEHOLDER.sub("", template)):
        text = "%s must consist of letters, digits, '.', '_', '-' and the placeholders {group}, {topic}%s"
        raise ConfigurationError(text % (setting, ", {delay}" if has_delay else ""))
    if has_delay and "{delay}" not in re.split("[._-]", template):
        text = "%s must contain {delay}, separated from the rest by '.', '_' or '-', as in '{topic}-retry-{delay}'"
        raise ConfigurationError(text % setting)
    if template == "{topic}":
        raise ConfigurationError("%s must differ from the source topic, as in '{topic}.DLT'" % setting)
    if not has_delay and "{delay}" in template:
        raise ConfigurationError("%s cannot contain {delay}; use {group} and {topic}" % setting)
    name = str(template)
    if name != template:
        text = "%s is an Enum member, for which earlier releases used the topic %s. Pass %r to keep that topic, "
        text += "or drain it and pass .value"
        raise ConfigurationError(text % (setting, name, name))
    return name


def is_retry_topic(name: str) -> bool:
    """Whether the name looks like any group's retry topic: it contains "retry" and a delay."""
    return "retry" in name.lower() and DELAY.search(name) is not None


def split_dead_letter_topic(name: str) -> tuple[str, str] | None:
    """Return a (group, topic) whose default dead-letter topic has this name, or None."""
    found = re.match(r"dlq\.([^.]*)\.(.+)", name)
    return None if found is None else (found[1], found[2])


def check_distinct(names: Iterable[tuple[str, str]]) -> None:
    """Raise ConfigurationError if two of these (name, source topic) would share a topic."""
    sources: dict[str, str] = {}
    for name, source in names:
        other = sources.setdefault(collision_key(name), source)
        if other != source:
            raise ConfigurationError("topics %s and %s would both use topic %s; %s" % (other, source, name, RENAME))


def collision_key(name: str) -> str:
    """Kafka refuses a topic whose name differs from another's only in "." and "_"."""
    return name.replace(".", "_")


class FailureTopicNames:
    """Expands the validated templates. Without one, names are ``retry.GROUP.TOPIC.DELAY`` and ``dlq.GROUP.TOPIC``."""

    def __init__(self, group: str, retry: str | None = None, dead_letter: str | None = None) -> None:
        self.group = group
        self.retry_template = retry
        self.dead_letter_template = dead_letter
        self._escaped = _ILLEGAL.sub(lambda found: "".join("-%02x" % each for each in found[0].encode("utf-8")), group)

    def retry(self, topic: str, delay: int) -> str:
        """Return the name of the retry topic for `delay`, in ms."""
        text = "%ds" % (delay // 1000) if delay % 1000 == 0 else "%dms" % delay
        if self.retry_template is not None:
            return self._expand(self.retry_template, topic, text)
        return self._default("retry", topic, DELAY_CHARACTERS) + "." + text

    def check_retry_topics(self, topics: Collection[str], delays: Collection[int]) -> None:
        """Raise ConfigurationError if these source topics would share a retry topic."""
        check_distinct((self.retry(topic, delay), topic) for topic in topics for delay in delays)

    def check_dead_letter_topics(self, topics: Collection[str]) -> None:
        """Raise ConfigurationError if the names for these source topics collide. A custom name may be shared."""
        named = [(self.dead_letter(topic), topic) for topic in topics]
        if self.dead_letter_template is None:
            check_distinct(named)
        elif not set(topics).isdisjoint(name for name, _ in named):
            raise ConfigurationError("group %s would consume its own dead letters; %s" % (self.group, RENAME))

    def dead_letter(self, topic: str) -> str:
        """Return the name of the dead-letter topic."""
        if self.dead_letter_template is not None:
            return self._expand(self.dead_letter_template, topic)
        return self._default("dlq", topic)

    def _default(self, kind: str, topic: str, reserved: int = 0) -> str:
        return ("%s.%s.%s" % (kind, self._escaped, topic))[: settings.MOST_TOPIC_CHARACTERS - reserved]

    def _expand(self, template: str, topic: str, delay: str = "") -> str:
        name = template.format(group=self._escaped, topic=topic, delay=delay)
        if len(name) > settings.MOST_TOPIC_CHARACTERS:
            text = "topic name %s is longer than %d characters; %s"
            raise ConfigurationError(text % (name, settings.MOST_TOPIC_CHARACTERS, RENAME))
        return name

    def retry_topics(self, topics: Iterable[str], names: Iterable[str]) -> dict[str, dict[str, int]]:
        """Return {topic: {name: delay}} for those of `names` that are retry topics of `topics`."""
        existing = set(names)
        delays = {int(number) * (1 if ms else 1000) for name in existing for number, ms in DELAY.findall(name)}
        named = {topic: {self.retry(topic, delay): delay for delay in delays} for topic in topics}
        return {topic: {name: each[name] for name in each if name in existing} for topic, each in named.items()}

    def is_excluded(self, name: str, pattern: str) -> bool:
        """Whether a subscription to `pattern` must ignore the topic.

        It ignores this group's retry and dead-letter topics, and those of other groups unless it asks for them.
        """
        if name.startswith((self._default("retry", "", DELAY_CHARACTERS), self._default("dlq", ""))):
            return True
        if any(self._fits(each, name) for each in (self.retry_template, self.dead_letter_template) if each):
            return True
        if split_dead_letter_topic(name) and "dlq" not in pattern.lower():
            return True
        return is_retry_topic(name) and "retry" not in pattern.lower()

    def _fits(self, template: str, name: str) -> bool:
        expression = template.replace(".", r"\.").format(group=re.escape(self._escaped), topic=".+", delay=r"\d+m?s")
        if "{topic}" in template:
            # Also match the topics that another group derives from these, or the two would create topics for ever.
            expression = "(.*[._-])?%s([._-].*)?" % expression
        return re.fullmatch(expression, name) is not None
