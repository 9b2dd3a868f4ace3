"""The partitions that the application has paused, whether or not they are assigned."""

if False:  # Python 2.7 has no typing module.
    from typing import Collection, Dict, Optional, Set  # noqa: F401

    from kiel.type_aliases import TP  # noqa: F401


class PausedPartitions(object):
    """Only ``pause`` and ``resume`` change this, so a pause outlasts rebalances and the partition's reader.

    Where `partitions` is None, it means the whole topic, including partitions that do not exist yet.
    """

    def __init__(self):
        # type: () -> None
        self._topics = set()  # type: Set[str]
        # The paused partitions of other topics, and the resumed partitions of those in `_topics`
        self._exceptions = {}  # type: Dict[str, Set[int]]

    def __contains__(self, tp):
        # type: (TP) -> bool
        topic, partition = tp
        return (topic in self._topics) != (partition in self._exceptions.get(topic, ()))

    def pause(self, topic, partitions):
        # type: (str, Optional[Collection[int]]) -> None
        if partitions is None:
            self._topics.add(topic)
            self._exceptions.pop(topic, None)
        elif topic in self._topics:
            self._exceptions.get(topic, set()).difference_update(partitions)
        else:
            self._exceptions.setdefault(topic, set()).update(partitions)

    def resume(self, topic, partitions, existing):
        # type: (str, Optional[Collection[int]], Collection[int]) -> None
        """Resuming the last of the `existing` partitions resumes the whole topic."""
        if partitions is not None:
            exceptions = self._exceptions.setdefault(topic, set())
            if topic in self._topics:
                exceptions.update(partitions)
                if not existing or len(exceptions) < len(existing) or not exceptions.issuperset(existing):
                    return
            else:
                exceptions.difference_update(partitions)
                if exceptions:
                    return
        self._topics.discard(topic)
        self._exceptions.pop(topic, None)
