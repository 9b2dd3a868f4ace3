from tests.clients.conftest import cluster  # noqa: F401
