"""Command lines for short-lived JVMs with Kafka's jars on the class path, tuned to start quickly."""
import glob
import os

from tests.support import cache, maven, process

QUIET = "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"
# A JVM that lives for seconds gains nothing from the optimizing compiler or from verifying Apache's bytecode.
SHORT = [
    "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-XX:MetaspaceSize=128m",
    "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote",
]
BUILD_SECONDS = 300


def launcher(version, options, classes=()):
    """Return the command up to the main class. `classes` are directories to append to the class path."""
    sharing = ["-XX:SharedArchiveFile=" + cache.path(_archive(version))] if has_archive(version) else []
    # The JVM's own warnings would go to stdout, which tests parse.
    logging = ["-Xlog:disable", "-Xlog:all=warning:stderr"]
    return [maven.java()] + options + sharing + logging + ["-cp", os.pathsep.join(_jars(version) + list(classes))]


def command(source, version=maven.KAFKA):
    """Return the command that runs the Java file `source`, whose main class has the file's name."""

    def compile_to(target):
        compiler = launcher(version, SHORT) + ["com.sun.tools.javac.Main", "-proc:none", "-d", target, source]
        process.run(compiler, timeout=BUILD_SECONDS)

    main = os.path.splitext(os.path.basename(source))[0]
    with open(source) as text:
        classes = cache.entry("%s-%s" % (main, cache.digest(version, _stamp(maven.java()), text.read())), compile_to)
    return launcher(version, SHORT + [QUIET], [classes]) + [main]


def has_archive(version):
    """Return whether this Kafka version has a class data sharing archive."""
    return os.path.exists(cache.path(_archive(version)))


def build_archive(version, class_list):
    """Build the archive from the file that a running JVM writes with -XX:DumpLoadedClassList."""

    def dump(target):
        with open(class_list) as source, open(target + ".list", "w") as complete_lines:
            complete_lines.writelines(source.readlines()[:-1])
        options = ["-Xshare:dump", "-XX:SharedClassListFile=%s.list" % target, "-XX:SharedArchiveFile=" + target]
        process.run(launcher(version, SHORT + options), timeout=BUILD_SECONDS)

    cache.entry(_archive(version), dump)


def _archive(version):
    # An archive is valid only for the JVM and the jars that it was built from.
    return "classes-%s-%s.jsa" % (version, cache.digest(_stamp(maven.java()), _stamp(maven.clients_jar(version))))


def _stamp(path):
    return "%s %d" % (os.path.realpath(path), os.path.getmtime(path))


def _jars(version):
    return sorted(glob.glob(os.path.join(maven.kafka_classpath(version), "*.jar")))
