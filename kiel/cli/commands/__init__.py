"""All commands but the doctor."""

from kiel.cli.commands import (
    acls,
    cluster,
    configs,
    consume,
    copy_topic,
    groups,
    produce,
    quotas,
    replay,
    topics,
    transactions,
    users,
)

COMMANDS = (topics, groups, produce, consume, copy_topic, replay, configs, acls, users, quotas, transactions, cluster)
