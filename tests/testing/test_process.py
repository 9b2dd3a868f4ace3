"""What an embedded cluster does to the process that it runs in."""
import os
import subprocess
import sys
import textwrap

import pytest

from tests.support.embedded import ROOT

pytestmark = pytest.mark.embedded


def run(code, status=0):
    """What a fresh interpreter prints that runs `code`: (stdout, stderr)."""
    process = subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(code)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        cwd=ROOT,
        universal_newlines=True,
        close_fds=True,
    )
    out, err = process.communicate()
    assert process.returncode == status, err
    return out.strip(), err.strip()


def test_needs_no_other_client_and_leaves_no_thread_or_socket():
    out, err = run(
        """
        import os, stat, sys, threading
        sys.modules["confluent_kafka"] = None
        from kiel.testing import EmbeddedCluster
        from tests.testing.wire import Wire

        def is_counted(descriptor):
            # The C library may briefly open a regular file while a joined thread exits.
            try:
                return not stat.S_ISREG(os.fstat(int(descriptor)).st_mode)
            except OSError:
                return False

        EmbeddedCluster().close()
        before = sum(map(is_counted, os.listdir("/dev/fd")))
        with EmbeddedCluster(brokers=3) as cluster, Wire(cluster.brokers[0]) as wire:
            cluster.broker_down(2)
            wire.metadata()
            cluster.close()
        print([threading.active_count(), sum(map(is_counted, os.listdir("/dev/fd"))) - before])
        """
    )
    assert (out, err) == ("[1, 0]", "")


def test_a_cluster_that_was_never_closed_ends_with_the_interpreter():
    code = "from kiel.testing import EmbeddedCluster; print(len(EmbeddedCluster(2).brokers))"
    assert run(code) == ("2", "")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_can_neither_use_nor_close_its_parents_cluster():
    out, err = run(
        """
        import os, sys, warnings
        warnings.simplefilter("ignore")  # Python 3.12 and later warn of a fork beside threads
        from kiel.exc import UsageError
        from kiel.testing import EmbeddedCluster
        cluster = EmbeddedCluster()
        child = os.fork()
        if not child:
            try:
                cluster.create_topic("events")
            except UsageError:
                cluster.close()
                with EmbeddedCluster() as own:
                    own.create_topic("events")
                sys.exit(7)
        print(os.waitpid(child, 0)[1] >> 8)
        cluster.create_topic("events")
        cluster.close()
        """
    )
    assert out == "7"
    assert err == ""
