"""A consumer group handles every committed record at least once, in order: docs/guarantees.rst."""

from tests.simulation.history import COMMITTED, Violation


def group_handles_records_in_order(history):
    """Records may be redelivered, but a member never skips the first record that the group has not handled."""
    if history.settings.workload != "group":
        return
    for log in history.logs:
        visible = [(entry.offset, entry.record_id) for entry in log.entries if entry.state == COMMITTED]
        indexes = {each: index for index, each in enumerate(visible)}
        handled = 0
        for delivery in history.deliveries:
            if (delivery.topic, delivery.partition) != (log.topic, log.partition):
                continue
            index = indexes.get((delivery.offset, delivery.record_id))
            text = f"{delivery.process} handled r{delivery.record_id} from {log} offset {delivery.offset}"
            if index is None:
                yield Violation("uncommitted record delivered", text)
                continue
            if index > handled:
                yield Violation("record skipped", f"{text} before r{visible[handled][1]}")
            handled = max(handled, index + 1)
        if handled < len(visible):
            yield Violation("record not handled", f"the group never handled r{visible[handled][1]} from {log}")


CHECKS = (group_handles_records_in_order,)
