"""Checks the deployment page against the tutorial's service and kiel's defaults. No image is built or deployed."""

import inspect
import json
import re

import pytest

import kiel
from tests.docs import blocks

pytestmark = pytest.mark.slow

yaml = pytest.importorskip("yaml")

PAGE = blocks.page("docs/deployment.rst")
CODE = dict(blocks.with_languages("docs/deployment.rst"))
FILES = blocks.files("docs/tutorial.rst")
APP = FILES["app.py"]
PORT = int(re.search(r"listen\((\d+)\)", APP)[1])
POD = yaml.safe_load(CODE["yaml"])["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
ENVIRONMENT = {each["name"]: each["value"] for each in CONTAINER["env"]}


def default(function, name):
    return inspect.signature(function).parameters[name].default


def test_named_extras_exist():
    declared = re.findall(r'(?m)^ {8}"(\w+)": ', blocks.page("setup.py").split("extras_require")[1].split("},")[0])
    listed = re.findall(r"``(\w+)``", PAGE[PAGE.index("\nExtra  ") : PAGE.index("\nDockerfile\n")])
    installed = ",".join(re.findall(r"kiel\[(.+?)\]", PAGE + blocks.page("docs/tutorial.rst"))).split(",")
    assert "prometheus" in listed and "prometheus" in installed
    assert set(listed + installed) <= set(declared)


def test_dockerfile_copies_and_starts_the_service():
    dockerfile = CODE["docker"]
    assert set(re.search(r"COPY (.+) \./\n", dockerfile)[1].split()) == set(FILES) - {"test_billing.py"}
    assert re.search(r"COPY (\S+) /src/kiel", dockerfile)[1] in blocks.page("docs/tutorial.rst").split()
    assert json.loads(re.search(r"CMD (.+)", dockerfile)[1])[1:] == ["app.py"]
    assert "EXPOSE %d\n" % PORT in dockerfile
    assert '"%s"' % re.search(r"import ([\w.]+)", dockerfile)[1] in blocks.page("setup.py")
    assert "docker build -t %s " % CONTAINER["image"] in PAGE


def test_manifest_uses_the_routes_port_and_environment_of_the_service():
    route = re.search(r'\("(.+)", HealthHandler', APP)[1]
    assert CONTAINER["ports"] == [{"containerPort": PORT}]
    for probe, kind in ("startupProbe", "alive"), ("livenessProbe", "alive"), ("readinessProbe", "ready"):
        request = CONTAINER[probe]["httpGet"]
        assert (re.fullmatch(route, request["path"])[1], request["port"]) == (kind, PORT)
    assert set(ENVIRONMENT) == set(re.findall(r'environ\.get\("(\w+)"', APP))


def test_stated_periods_match_the_manifest_and_the_defaults():
    delay = int(ENVIRONMENT["SHOP_SHUTDOWN_DELAY_MS"]) / 1000
    timeout = default(kiel.run_until_stopped, "timeout_ms") / 1000
    grace = POD["terminationGracePeriodSeconds"]
    assert [int(each) for each in re.findall(r"(?m)^``\w+`` +(\d+) s ", PAGE)] == [delay, timeout, grace]
    readiness, startup = (
        CONTAINER[name]["periodSeconds"] * CONTAINER[name]["failureThreshold"]
        for name in ("readinessProbe", "startupProbe")
    )
    assert readiness < delay < timeout < grace
    assert "allows %d seconds" % startup in PAGE
    for name in "rebalance_drain_ms", "session_timeout_ms":
        assert "``%s`` (%d s)" % (name, default(kiel.ManagedConsumer, name) / 1000) in PAGE
