"""Apache Kafka from Maven Central: downloaded once, kept in $KIEL_CACHE (else .cache in the repository)."""
import os
import shutil
import time

from tests.support import cache, process

KAFKA = "4.4.0"
# The last version that includes ZooKeeper's server
KAFKA_WITH_ZOOKEEPER = "3.9.2"
# For what Scala the Kafkas were built that have their tools in the server's jar
SCALA = {"0.8.2.2": "2.11", "0.9.0.1": "2.11", "0.10.2.2": "2.11", "1.1.1": "2.11", "2.8.2": "2.13"}
COPY = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
TRIES, PAUSE_SECONDS, TRY_SECONDS = 3, 5, 900
POM = """\
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kiel</groupId>
  <artifactId>kafka-for-tests</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>%s</dependencies>
</project>
"""
DEPENDENCY = "<dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>"


def java():
    """The path of the java program (of JAVA_HOME, or on PATH), or None."""
    home = os.environ.get("JAVA_HOME")
    return os.path.join(home, "bin", "java") if home else shutil.which("java")


def lacking(version=KAFKA):
    """What is not on this machine for starting a Kafka, or None."""
    if java() is None:
        return "java is not on PATH"
    if shutil.which("mvn") is None and not os.path.isdir(cache.path("kafka-" + version)):
        return "mvn (Maven) is not on PATH"
    return None


def clients_jar(version=KAFKA):
    """The path of kafka-clients' jar; its common/message/*.json are Kafka's message definitions."""
    return os.path.join(kafka_classpath(version), "kafka-clients-%s.jar" % version)


def kafka_classpath(version=KAFKA):
    """A directory with the jars of Kafka's server and tools."""
    return cache.entry("kafka-" + version, lambda directory: _download(directory, version))


def _download(directory, version):
    artifacts = [("org.apache.kafka", "kafka_" + SCALA.get(version, "2.13"), version)]
    if version not in SCALA:
        artifacts.append(("org.apache.kafka", "kafka-tools", version))
        # Kafka's jars bring no logger that slf4j finds: without this one a server that fails says nothing.
        artifacts.append(("org.slf4j", "slf4j-simple", "1.7.36"))
    if version == "0.10.2.2":
        # Java has had it no more since 11.
        artifacts.append(("javax.xml.bind", "jaxb-api", "2.3.1"))
    copy_jars(directory, artifacts)


def copy_jars(directory, artifacts):
    """Put the jars of the (group, artifact, version) triples and of their dependencies into `directory`."""
    pom = os.path.join(os.path.dirname(directory), "pom.xml")
    with open(pom, "w") as target:
        target.write(POM % "".join(DEPENDENCY % artifact for artifact in artifacts))
    # Maven's local repository is not safe for concurrent downloads.
    with cache.locked(cache.path("lock")):
        _maven(["-f", pom, COPY, "-DoutputDirectory=" + directory, "-DincludeScope=runtime"])


def _maven(args):
    """Run Maven, and again if the network let it down."""
    # Maven exits before the optimizing compiler repays its cost.
    options = "MAVEN_OPTS=-XX:TieredStopAtLevel=1 " + os.environ.get("MAVEN_OPTS", "")
    for left in reversed(range(TRIES)):
        try:
            return process.run(["env", options, "mvn", "--batch-mode", "--quiet"] + args, timeout=TRY_SECONDS)
        except process.ProcessError:
            if not left:
                raise
            time.sleep(PAUSE_SECONDS)
