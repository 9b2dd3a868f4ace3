"""Adapts the client id to Kafka 0.9 to 0.11, which put it unquoted in the JMX name of a quota metric (KAFKA-3417).

With an invalid name, these brokers fail every fetch, and fail every produce request after appending its records.
Kafka 0.9 also fails both requests if the id is null, so None is sent as an empty id.
"""

import re

from kiel.protocol import releases

if False:  # Python 2.7 has no typing module.
    from typing import Mapping, Optional, Tuple  # noqa: F401

_AFFECTED_RELEASES = ("0.9", "0.10.0", "0.10.1", "0.10.2", "0.11")

_RESERVED_BY_JMX = re.compile(r'[:=,"*?\n]')


def for_broker(client_id, versions):
    # type: (Optional[str], Mapping[int, Tuple[int, int]]) -> Optional[str]
    """Return the id to send to a broker with these API versions."""
    if releases.implied(versions) in _AFFECTED_RELEASES:
        return _RESERVED_BY_JMX.sub("_", client_id or "")
    return client_id
