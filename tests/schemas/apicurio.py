"""Runs a real Apicurio Registry from Maven Central, with in-memory storage."""

import contextlib
import glob
import json
import os
import urllib.request

from tests.support import cache, java, kafka, maven, process
from tests.support.waiting import block_until

VERSION = "2.6.13.Final"
JVM = ["-Xmx384m", kafka.HERE, "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
START_SECONDS = 180


def _download(directory):
    artifact = "io.apicurio:apicurio-registry-app:%s:tar.gz:all" % VERSION
    goal = maven.COPY.replace("copy-dependencies", "unpack")
    with cache.locked(cache.path("lock")):
        maven._maven([goal, "-Dartifact=" + artifact, "-DoutputDirectory=" + directory])


def request(url, method="GET", body=None):
    """Return the JSON response of a blocking request."""
    message = urllib.request.Request(url, body and json.dumps(body).encode(), method=method)
    message.add_header("Content-Type", "application/vnd.schemaregistry.v1+json")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(message, timeout=60) as response:
        return json.load(response)


def protobuf_peer(url, *arguments):
    """Run ProtobufPeer.java, and return its output. Confluent's Java serializer is not on Maven Central."""
    artifacts = [("io.apicurio", "apicurio-registry-serdes-protobuf-serde", VERSION)]
    jars = cache.entry("apicurio-protobuf-serde-" + VERSION, lambda directory: maven.copy_jars(directory, artifacts))
    source = os.path.join(os.path.dirname(os.path.abspath(__file__)), "ProtobufPeer.java")
    command = [maven.java(), *java.SHORT, "-cp", os.path.join(jars, "*"), source]
    return process.run([*command, url.replace("ccompat/v7", "registry/v2"), *arguments], timeout=300)


@contextlib.contextmanager
def running():
    """Start a registry, and yield the URL of its Confluent-compatible API."""
    (jar,) = glob.glob(os.path.join(cache.entry("apicurio-" + VERSION, _download), "*-runner.jar"))
    (port,) = kafka.free_ports(1)
    url = "http://127.0.0.1:%d/apis/ccompat/v7" % port
    with contextlib.closing(process.Server("kiel-apicurio-")) as server:
        server.start([maven.java(), *JVM, "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-jar", jar])

        def is_serving():
            assert server.running, server.log()
            request(url + "/subjects")
            return True

        block_until(is_serving, START_SECONDS, retry_on=OSError, interval=0.2, describe=server.log)
        yield url
