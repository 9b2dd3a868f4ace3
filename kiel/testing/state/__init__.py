"""The fake cluster's logs, topics, groups and transactions. Nothing here uses a socket."""
