"""Fake static credentials, so that the AWS signer does not search for real ones."""

import os

import pytest

_CREDENTIALS = "[billing]\naws_access_key_id=PROFILEKEY\naws_secret_access_key=made-up\n"


def use_static_credentials(monkeypatch, tmp_path):
    """The default key is DEFAULTKEY, and the profile "billing" has PROFILEKEY."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    (tmp_path / "credentials").write_text(_CREDENTIALS)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("BOTO_CONFIG", os.devnull)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "DEFAULTKEY")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "made-up")
    pytest.importorskip("aws_msk_iam_sasl_signer")
