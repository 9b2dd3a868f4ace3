"""The examples that open each ``--help`` page."""

lazy from kiel.cli.command_parser import CommandParser

# A page shows the first few examples that begin with its command.
PER_PAGE = 4

EXAMPLES = (
    "doctor -b localhost:9092",
    "topics create orders --partitions 6 --replication-factor 3 --if-not-exists",
    "produce orders orders.csv --key id",
    "consume orders --from earliest --until latest",
    "doctor --command-config client.properties",
    "doctor -b localhost:9092 --zookeeper localhost:2181",
    "topics list -b localhost:9092",
    "topics describe orders",
    "topics describe --under-replicated-partitions",
    "topics offsets orders",
    "topics offsets orders --at 2024-05-01T12:00",
    "topics add-partitions orders 12",
    "topics delete-records orders --partition 0 --before 1200",
    "topics delete orders",
    "groups list --state empty",
    "groups describe billing",
    "groups lag billing --watch",
    "groups pause billing --zookeeper localhost:2181",
    "groups resume billing --zookeeper localhost:2181",
    "groups reset billing --to 2h --dry-run",
    "groups reset billing --offsets orders:0=1200,1=1180",
    "groups skip billing orders:2=1200",
    "groups skip scanner scans:2=304-803",
    "groups copy-offsets --zookeeper localhost:2181",
    "groups copy-offsets billing --zookeeper localhost:2181",
    "groups copy-offsets billing --zookeeper zk1:2181 --zookeeper-connect zk1:2181/kafka",
    "groups remove-members billing",
    "groups delete-offsets billing orders",
    "groups delete billing",
    "produce orders dump.jsonl --restore",
    "produce users deleted-users.txt -K : -Z",
    "consume orders -p 0 --from -10 --format json",
    "copy orders orders --to-cluster staging",
    "replay dlq.billing.orders --dry-run",
    "configs describe topic orders",
    "configs set topic orders retention.ms=86400000",
    "configs unset topic orders retention.ms",
    "configs append topic orders cleanup.policy=compact",
    "configs subtract topic orders cleanup.policy=delete",
    "acls list --principal User:ann",
    "acls add --principal User:ann --operation read --resource topic --name orders",
    "acls remove --principal User:ann --operation read --resource topic --name orders --exact",
    "users list",
    "users set-password ann --mechanism SCRAM-SHA-512",
    "users delete-password ann",
    "quotas list",
    "quotas set --user ann producer_byte_rate=1048576",
    "quotas unset --user ann producer_byte_rate",
    "transactions list --state ongoing",
    "transactions describe billing-1",
    "transactions find-hanging --topic orders",
    "transactions abort --topic orders --partition 0 --start-offset 1200",
    "cluster describe",
    "cluster elect orders",
    "cluster reassign orders:0=2,3 orders:1=3,1",
    "cluster reassignments",
)


def add_to(parser: CommandParser, prefix: str = "") -> None:
    """Set the examples of a parser and all its subcommands."""
    parser.examples = [line for line in EXAMPLES if (line + " ").startswith(prefix)][:PER_PAGE]
    for name, subparser in parser.subcommands.items():
        add_to(subparser, prefix + name + " ")
