"""Gives a scripted broker metadata that differs from the cluster's."""


def give_view(broker, unlisted, leaders, epoch_change=1):
    """The broker's metadata omits the brokers `unlisted`, and has `leaders`, {topic: broker id or -1}."""

    def answer(call):
        response = broker.usual(call)
        response.brokers = [each for each in response.brokers if each.node_id not in unlisted]
        for topic in response.topics:
            for partition in topic.partitions if topic.name in leaders else ():
                partition.leader_id = leaders[topic.name]
                partition.leader_epoch += epoch_change
        return response

    broker.on("metadata", answer)
