"""Server-side assignors. They balance like Kafka's, but may choose other partitions.

An assignor takes [(topic id, partition count, sorted subscribers)] and the previous targets, and returns new targets.
Targets are {member: set of (topic id, partition)}.
"""

type Topics = list[tuple[bytes, int, list[str]]]
type Targets = dict[str, set[tuple[bytes, int]]]


def assign_range(topics: Topics, previous: Targets) -> Targets:
    targets: Targets = {member: set() for member in previous}
    for topic_id, count, subscribers in topics:
        for partition in range(count):
            targets[subscribers[partition * min(count, len(subscribers)) // count]].add((topic_id, partition))
    return targets


def assign_uniform(topics: Topics, previous: Targets) -> Targets:
    """Keep the previous owners, then move partitions from the busiest members while that improves the balance."""
    eligible = {(topic_id, number): subscribers for topic_id, count, subscribers in topics for number in range(count)}
    targets = {member: {tp for tp in held if member in eligible.get(tp, ())} for member, held in previous.items()}

    def load(member: str) -> int:
        return len(targets[member])

    for tp in sorted(set(eligible).difference(*targets.values())):
        targets[min(eligible[tp], key=load)].add(tp)
    while True:
        moves = (
            (tp, owner, min(eligible[tp], key=load))
            for owner in sorted(targets, key=load, reverse=True)
            for tp in targets[owner]
        )
        for tp, owner, idlest in moves:
            if load(owner) > load(idlest) + 1:
                targets[owner].remove(tp)
                targets[idlest].add(tp)
                break
        else:
            return targets


DEFAULT_ASSIGNOR = "uniform"
ASSIGNORS = {DEFAULT_ASSIGNOR: assign_uniform, "range": assign_range}
