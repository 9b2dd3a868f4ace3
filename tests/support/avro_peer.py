"""Runs Apache Avro's Java library from Maven Central through AvroPeer.java."""

import json
import os
import shutil

from tests.support import cache, java, maven, needs, process

VERSION = "1.12.1"
SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "AvroPeer.java")


def run_requests(requests):
    """Return the peer's response to each request."""
    name = "avro-" + VERSION
    artifacts = [("org.apache.avro", "avro", VERSION)]
    if maven.java() is None or not (shutil.which("mvn") or os.path.isdir(cache.path(name))):
        needs.missing("Apache Avro requires java and mvn (Maven) on PATH")
    jars = cache.entry(name, lambda directory: maven.copy_jars(directory, artifacts))
    command = [maven.java(), *java.SHORT, "-cp", os.path.join(jars, "*"), SOURCE]
    output = process.run(command, "".join(json.dumps(each) + "\n" for each in requests).encode(), timeout=300)
    return [json.loads(each) for each in output.splitlines()]
