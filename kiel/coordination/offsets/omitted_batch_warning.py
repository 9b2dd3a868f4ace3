"""Reports an application that calls ``commit_offsets()`` but never ``acknowledge()``."""

lazy from kiel.coordination.group_context import GroupContext


class OmittedBatchWarning:
    """A timer may commit in the middle of any batch, so only the end of that batch shows whether it was a mistake."""

    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._has_acknowledged = False
        self._omitted: set[str] = set()  # the topics whose current batch a commit has omitted

    def committing(self) -> None:
        assignment = self._group.assignment
        self._omitted = {topic for topic in assignment.batches.open if assignment.has_unacked(topic)}

    def batch_ended(self, topic: str, is_handled: bool) -> None:
        if is_handled and not self._group.assignment.is_awaited(topic):
            self._has_acknowledged = True
        if is_handled and topic in self._omitted:
            self.report()
        self._omitted.discard(topic)

    def report(self) -> None:
        if self._omitted and not self._has_acknowledged:
            self._group.log_once.warning(
                "group %s: commit_offsets() does not include the current batch, which will be redelivered after a "
                "restart; call acknowledge(topic) before commit_offsets() once its batch is handled (logged once)",
                self._group.name,
            )
