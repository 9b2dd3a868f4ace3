"""``kiel groups reset`` shows what it will change before it asks for confirmation."""

import io

import pytest

pytestmark = pytest.mark.embedded


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize("target", ["--offsets orders:0=0,1=0", "--to beginning"])
def test_previous_offsets_precede_the_prompt(kiel_cluster, kiel_cli, monkeypatch, target):
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.produce_many("orders", range(3), partition=0)
    reset = kiel_cluster, "groups", "reset", "billing", "--workers-stopped"
    status, _, err = kiel_cli(*reset, "--offsets", "orders:0=2", "--yes")
    assert status == 0 and "->" not in err
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    status, out, err = kiel_cli(*reset, *target.split())
    assert (status, out) == (1, "")
    assert err.startswith("orders[0]: 2 -> 0\norders[1]: none -> 0\nReset the offsets of group billing")
    assert "nothing was changed" in err
