import pytest

from kiel import properties


@pytest.fixture
def load(tmpdir, monkeypatch):
    monkeypatch.setenv("HOME", str(tmpdir))

    def load(text, *arguments, **overrides):
        tmpdir.join("client.properties").write_binary(text if isinstance(text, bytes) else text.encode("utf-8"))
        return properties.load("~/client.properties", *arguments, **overrides)

    return load
