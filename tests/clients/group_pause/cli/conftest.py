from tests.cli.conftest import ini, kiel_cli, parser  # noqa: F401
