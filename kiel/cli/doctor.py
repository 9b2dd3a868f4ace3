"""``python -m kiel doctor``: whether a cluster can be used from here, and if not, why."""
import collections
import json
import logging
import sys

from tornado import gen, ioloop

from kiel.cli import advice, coordinator_check, options, report, zookeeper_check
from kiel.cli.examination import examine_all
from kiel.runtime import escaping
from kiel.sasl import oauth

DESCRIPTION = """\
Check connectivity to the bootstrap brokers, then to every broker that the cluster advertises. Then look up a group
coordinator, check the in-sync replicas of __consumer_offsets, and with --zookeeper check each ZooKeeper server. The
exit status is 1 if a check fails, otherwise 0."""


def add_to(commands):
    parser = commands.add_parser(
        "doctor", help="diagnose DNS, TCP, TLS, SASL, coordinator and ZooKeeper problems", description=DESCRIPTION
    )
    options.add_to(parser)
    options.add_zookeeper_to(parser)
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    parser.set_defaults(run=run)


def run(chosen):
    """Print what is found; gives the exit status."""
    addresses, settings = options.addresses_of(chosen), options.settings_of(chosen)
    zookeeper = options.zookeeper_settings(chosen)
    show = _keep_quiet if chosen.json else _print
    for name in ("kiel", "tornado", "kazoo"):
        # What they log of failures is printed already, where it belongs.
        logging.getLogger(name).addHandler(logging.NullHandler())
    loop = ioloop.IOLoop(make_current=False)
    try:
        document = loop.run_sync(lambda: examine_cluster(addresses, settings, show))
        if zookeeper:
            servers = loop.run_sync(lambda: zookeeper_check.check(timeout_ms=chosen.timeout_ms, **zookeeper))
            document.update(zookeeper=servers, ok=document["ok"] and all(each["ok"] for each in servers))
    finally:
        loop.close(all_fds=True)
    if chosen.json:
        _print(json.dumps(document, sort_keys=True) + "\n")
    else:
        _print(report.conclusion(document))
    return 0 if document["ok"] else 1


def _print(text):
    sys.stdout.write(text)
    sys.stdout.flush()


def _keep_quiet(text):
    """Print nothing on the way."""


@gen.coroutine
def examine_cluster(addresses, settings, show=_keep_quiet):
    """{"ok", "cluster_id", "bootstrap": [finding], "brokers": [finding with "broker" (its id) and "rack"]}

    ``bootstrap`` are the `addresses`, and ``brokers`` what the cluster tells its clients. `show` is called with text as
    soon as there is some. The result also has "proxy" if an HTTP proxy applied to the token request,
    "broker_proxy" if the brokers have one, and "coordinator" if a bootstrap address is usable.
    """
    if settings.proxy is not None:
        show("Broker connections use %s.\n\n" % settings.proxy.name)
    seen = yield examine_all(addresses, settings)
    named = [seen[address] for address in addresses]
    metadata = next((response for _, response in named if response is not None and response.brokers), None)
    advertised = metadata.brokers if metadata is not None else []
    ids = {(each.host, each.port): each.node_id for each in advertised}
    for address, (finding, response) in seen.items():
        _compare(finding, response, metadata)
        if address in ids:
            finding["broker"] = ids[address]
    bootstrap = [finding for finding, _ in named]
    show(report.table("Bootstrap addresses", bootstrap))
    brokers = yield _examine_brokers(advertised, seen, settings)
    others = [finding for finding in brokers if finding["address"] not in {each["address"] for each in bootstrap}]
    if others:
        show(report.table("Other advertised addresses", others))
    document = {
        "ok": all(finding["ok"] for finding in bootstrap + brokers),
        "cluster_id": metadata.cluster_id if metadata is not None else None,
        "bootstrap": bootstrap,
        "brokers": brokers,
    }
    if settings.proxy is not None:
        document["broker_proxy"] = settings.proxy.name
    usable = [address for address, finding in zip(addresses, bootstrap) if finding["ok"]]
    if usable:
        document["coordinator"] = yield coordinator_check.check(usable[0], settings, len(advertised))
        if document["coordinator"]["ok"] is False:
            document["ok"] = False
    proxy_use = oauth.proxy_use(settings.sasl)
    if proxy_use is not None:
        document["proxy"] = proxy_use
        show("The OAuth token request %s.\n\n" % escaping.plain(proxy_use))
    return document


def _compare(finding, response, metadata):
    """Have a finding fail whose metadata isn't of the same cluster as `metadata`, or is empty."""
    if response is None:
        return
    if not response.brokers:
        finding.update(
            ok=False, problem="the metadata lists no brokers", advice="The broker may still be starting. Check its log."
        )
    elif None not in (response.cluster_id, metadata.cluster_id) and response.cluster_id != metadata.cluster_id:
        problem = "the broker belongs to cluster %s, but others belong to cluster %s" % (
            response.cluster_id,
            metadata.cluster_id,
        )
        finding.update(ok=False, problem=problem, advice="List brokers of only one cluster in --brokers.")


@gen.coroutine
def _examine_brokers(brokers, seen, settings):
    """The findings for what metadata tells of `brokers`; `seen` are those of the addresses that are known already."""
    places = {each.node_id: (each.host, each.port) for each in brokers}
    found = yield examine_all([place for place in places.values() if place not in seen], settings)
    found.update(seen)
    used = collections.Counter(places.values())
    findings = []
    for each in sorted(brokers, key=lambda each: each.node_id):
        place = places[each.node_id]
        finding = dict(found[place][0], broker=each.node_id, rack=each.rack)
        if not finding["ok"]:
            finding["advice"] += " " + advice.on_advertised(each.node_id, each.host, [host for host, _ in seen])
        elif used[place] > 1:
            finding.update(ok=False, problem="%d brokers advertise this address" % used[place], advice=advice.SHARED)
        findings.append(finding)
    return findings
