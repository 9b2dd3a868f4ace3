"""Checks the deployment page against the shop and kiel's defaults. No image is built or deployed."""

import configparser
import inspect
import json
import re

import pytest

import kiel
from tests.docs import blocks
from tests.support import shop_example

pytestmark = pytest.mark.slow

yaml = pytest.importorskip("yaml")

PAGE = blocks.page("docs/deployment.rst")
CODE = dict(blocks.with_languages("docs/deployment.rst"))
SERVE = shop_example.FILES["serve.py"]
FORCE_EXIT_SECONDS = int(re.search(r"sleep\((\d+)\)", SERVE)[1])
POD = yaml.safe_load(CODE["yaml"])["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]


def default(function, name):
    return inspect.signature(function).parameters[name].default


def test_named_extras_exist():
    declared = re.findall(r'(?m)^ {8}"([\w-]+)": ', blocks.page("setup.py").split("extras_require")[1].split("},")[0])
    listed = re.findall(r"``([\w-]+)``", PAGE[PAGE.index("\nExtra  ") : PAGE.index("\nDockerfile\n")])
    installed = ",".join(re.findall(r"kiel\[(.+?)\]", PAGE + blocks.page("docs/tutorial.rst"))).split(",")
    assert "prometheus" in listed and "prometheus" in installed
    assert set(listed + installed) <= set(declared)


@pytest.fixture
def parse(monkeypatch):
    """Parses a command with the shop's own parser."""
    names = {"__name__": "serve"}
    exec(SERVE.replace("from shop import Shop", ""), names)

    def parse(command):
        assert command[1] == "serve.py"
        monkeypatch.setattr("sys.argv", command[1:])
        return names["parse_options"]()

    return parse


def test_image_and_manifest_use_the_options_port_and_routes_of_the_shop(parse):
    dockerfile = CODE["docker"]
    options = parse(json.loads(re.search(r"ENTRYPOINT (.+)", dockerfile)[1]) + CONTAINER["args"])
    assert options.brokers and options.host == "0.0.0.0"
    assert "EXPOSE %d\n" % options.port in dockerfile
    assert '"%s"' % re.search(r"import ([\w.]+)", dockerfile)[1] in blocks.page("setup.py")
    assert "docker build -t %s " % CONTAINER["image"] in PAGE
    assert CONTAINER["ports"] == [{"containerPort": options.port}]
    for probe in "startupProbe", "livenessProbe":
        request = CONTAINER[probe]["httpGet"]
        assert request["port"] == options.port
        route = re.search(r'"(.+)", HealthHandler', shop_example.FILES["shop.py"])[1]
        assert re.fullmatch(route, request["path"])[1] == "alive"


def test_stated_periods_match_the_manifest_and_the_defaults():
    delay = int(CONTAINER["lifecycle"]["preStop"]["exec"]["command"][1])
    steps = [delay, default(kiel.run_until_stopped, "timeout_ms") / 1000, FORCE_EXIT_SECONDS]
    grace = POD["terminationGracePeriodSeconds"]
    assert [int(each) for each in re.findall(r"(?m)^``\w+`` +(\d+) s ", PAGE)] == [*steps, grace]
    assert sum(steps) < grace
    startup = CONTAINER["startupProbe"]
    assert "allows %d seconds" % (startup["periodSeconds"] * startup["failureThreshold"]) in PAGE
    for name in "rebalance_drain_ms", "zk_session_timeout_ms":
        assert "``%s`` (%d s)" % (name, default(kiel.GroupedConsumer, name) / 1000) in PAGE
    assert "``session_timeout_ms`` (%d s)" % (default(kiel.ManagedConsumer, "session_timeout_ms") / 1000) in PAGE


def test_supervisor_waits_for_the_whole_shutdown(parse):
    config = configparser.ConfigParser()
    config.read_string(CODE["ini"])
    program = config["program:shop"]
    options = parse(program["command"].split())
    assert options.brokers and options.delay_ms > 0
    assert program.getint("stopwaitsecs") > default(kiel.run_until_stopped, "timeout_ms") / 1000 + FORCE_EXIT_SECONDS
