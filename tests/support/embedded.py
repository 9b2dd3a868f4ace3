"""The embedded cluster, and the repository's root for tests that start other interpreters."""
import os

from kiel.testing import EmbeddedCluster as embedded_cluster  # noqa: F401

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
