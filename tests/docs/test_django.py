"""The Django examples of docs/blocking.rst, in a real Django project."""

import contextlib
import pathlib
import sqlite3
import sys

import pytest

from tests.blocking.support import require, run_script
from tests.docs import blocks
from tests.support import process
from tests.support.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

SETTINGS = """
INSTALLED_APPS = ["sales"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "sales.db"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
"""

MODELS = """
from django.db import connection, models, transaction


def drop_connection():
    connection.connection.close()
    print("dropped", flush=True)


class Order(models.Model):
    item = models.TextField()

    def save(self, **options):
        if self.id == 2:
            # Between two transactions, Django does not notice it.
            transaction.on_commit(drop_connection)
        super().save(**options)
"""


def example(text):
    require("django")
    (block,) = [each for each in blocks.python("docs/blocking.rst") if text in each]
    return block


def test_management_command_stores_every_order_after_a_dropped_connection(kiel_cluster):
    kiel_cluster.create_topic("orders")
    kiel_cluster.produce_many("orders", [{"id": number, "item": "book"} for number in range(1, 6)])
    # With one thread, every later record needs the same connection.
    command = example("BaseCommand").replace("localhost:9092", kiel_cluster.bootstrap).replace("(10)", "(1)")
    with contextlib.closing(process.Server("kiel-django-")) as server:
        project = pathlib.Path(server.directory)
        (project / "sales/management/commands").mkdir(parents=True)
        (project / "sales/management/commands/consume_orders.py").write_text(command)
        (project / "sales/__init__.py").touch()
        (project / "sales/models.py").write_text(MODELS)
        (project / "settings.py").write_text(SETTINGS)
        with contextlib.closing(sqlite3.connect(project / "sales.db", timeout=60)) as database:
            database.execute("create table sales_order (id integer primary key, item text)")
            python = "env", "PYTHONPATH=" + blocks.ROOT, sys.executable
            server.start([*python, "-m", "django", "consume_orders", "--settings=settings"])
            block_until(
                lambda: database.execute("select count(*) from sales_order").fetchall() == [(5,)],
                interval=0.01,
                describe=server.log,
            )
        assert server.stop() == 0 and "dropped" in server.log(), server.log()


def test_readiness_view_answers_503_during_an_outage(kiel_cluster):
    source = """
from django.conf import settings
import time

settings.configure()
print(ready(None).status_code)
cluster("broker_down")
while ready(None).status_code != 503:
    time.sleep(0.01)
print(ready(None).content.decode())
"""
    printed, _ = run_script(kiel_cluster.brokers, example("JsonResponse") + source, cluster=kiel_cluster)
    assert printed.startswith("200\n") and "BlockingProducer: no broker is reachable" in printed
