"""Adds Confluent's rules to the embedded registry's schemas."""

import pytest

from kiel.testing import registry as server

FIELDS = {"domainRules": [{"name": "pii", "kind": "TRANSFORM", "type": "ENCRYPT", "tags": ["PII"]}]}


@pytest.fixture
def rules(monkeypatch):
    """Return {schema id: rule set}, which the embedded registry adds to its schemas."""
    by_id = {}

    def schema(self, schema_id, original=server.RegistryState.schema):
        status, body = original(self, schema_id)
        return status, dict(body, ruleSet=by_id.get(schema_id))

    def version(self, subject, number, original=server.RegistryState.version):
        status, body = original(self, subject, number)
        return status, dict(body, ruleSet=by_id.get(body.get("id")))

    monkeypatch.setattr(server.RegistryState, "schema", schema)
    monkeypatch.setattr(server.RegistryState, "version", version)
    return by_id
