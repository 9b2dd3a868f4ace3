"""The tables that docs/_ext generates from the code."""

import importlib
import pathlib

import pytest

from kiel.web import metric_collector
from tests.docs import blocks


@pytest.fixture
def extension(monkeypatch):
    monkeypatch.syspath_prepend(pathlib.Path(blocks.ROOT, "docs", "_ext"))
    return importlib.import_module


def test_api_versions_have_kafkas_names(extension):
    versions = dict(extension("code_tables").api_versions())
    assert list(versions)[:3] == ["Produce", "Fetch", "ListOffsets"]
    assert (versions["FindCoordinator"], versions["OffsetDelete"]) == ("0\N{EN DASH}6", "0")


def test_every_metric_is_listed_and_an_entry_replaces_its_description(extension):
    rows = list(extension("code_tables").metrics(["kiel.producer.sent: Bytes", "   on the wire"]))
    assert len(rows) == len(metric_collector.INSTRUMENTS)
    assert ["``kiel.producer.sent`` (``kiel_producer_sent_bytes_total``)", "counter", "Bytes on the wire"] in rows


def test_entry_for_an_unknown_name_is_an_error(extension):
    with pytest.raises(ValueError, match="kiel.producer.lost"):
        list(extension("code_tables").metrics(["kiel.producer.lost: Records"]))


def test_response_handlers_are_listed_by_client(extension):
    handlers = dict(extension("code_tables").response_handlers())
    assert handlers["SingleConsumer"] == "``fetch``, ``offset_for_leader_epoch``, ``offset``"


def test_process_options_have_their_defaults_and_share_group_marks(extension):
    defaults = dict(extension("code_tables").process_options())
    assert defaults["``ordering`` ‡"] == '``"key"``'
    assert defaults["``backoff_ms``"] == "1,000\N{NO-BREAK SPACE}ms"


def test_command_reference_has_each_commands_options_and_the_connection_options_once(extension):
    text = "\n".join(extension("command_reference").reference())
    reset = text.partition(".. rubric:: kiel groups reset\n")[2].partition(".. rubric::")[0]
    assert "``--by, --shift-by N``" in reset
    assert text.count("* - ``--tls``") == 1
    assert "splits only at \\\\n" in text
