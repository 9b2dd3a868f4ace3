"""Builds the message classes of a registered Protobuf schema. It blocks, so formats call it in an executor."""

import importlib
import pathlib
import re
import subprocess
import sys
import tempfile
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from kiel import libraries
from kiel.schemas import protobuf_outline
from kiel.schemas.registry import ResolvedSchema

# A registry does not keep a schema's file name.
MAIN_FILE = "kiel-schema.proto"
COMPILER_SECONDS = 60
# Java's serializers spell out a map's entry type, which protoc refuses. An option without effect stands in for theirs.
_MAP_ENTRY = re.compile(r"option\s+map_entry\b")
_STAND_IN = "no_standard_descriptor_accessor"
_BUILT_IN_FILE = re.compile(rf"({'|'.join(protobuf_outline.BUILT_IN)})[\w/]+\.proto")


def build(schema: ResolvedSchema) -> dict[str, Any]:
    """Return {name without the package: class}. Each schema has its own pool, so versions of a file can coexist."""
    files = _files(schema)
    pool = descriptor_pool.DescriptorPool()

    def add(name: str) -> None:
        if file := files.pop(name, None):
            for each in file.dependency:
                add(each)
            pool.Add(file)

    add(MAIN_FILE)
    package = pool.FindFileByName(MAIN_FILE).package
    full_names = {name: f"{package}.{name}".lstrip(".") for name in protobuf_outline.message_paths(schema.text)}
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(full_names[name])) for name in full_names}


def _files(schema: ResolvedSchema) -> dict[str, Any]:
    """Return {name: FileDescriptorProto} for the schema and all its imports."""
    files = {}
    sources = {}
    imports: list[str] = []
    for name, text in dict([*reversed(schema.referenced), (MAIN_FILE, schema.text)]).items():
        if file := protobuf_outline.deserialized(text):
            file.name = name
            files[name] = file
            imports += file.dependency
        else:
            sources[name] = text
            imports += filter(_BUILT_IN_FILE.fullmatch, re.findall(r"""import\s[\w\s]*["'](.+?)["']""", text))
    for name in imports:
        if name not in files and name not in sources:
            files[name] = _built_in(name)
            imports += files[name].dependency
    return files | _compiled(sources, files) if sources else files


def _built_in(name: str) -> Any:
    found = _BUILT_IN_FILE.fullmatch(name)
    if found is None:
        raise ValueError(f"it imports {name}, which is not among its references; register it with that reference")
    parent, package = protobuf_outline.BUILT_IN[found[1]]
    with libraries.required(package):
        module = importlib.import_module(parent + name.removesuffix(".proto").replace("/", ".") + "_pb2")
    return descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)


def _compiled(sources: dict[str, str], files: dict[str, Any]) -> dict[str, Any]:
    """Run protoc on .proto text, which may import `files`. Inside this process, it would hold the GIL."""
    with libraries.required("grpcio-tools", "the registry returns .proto text instead of a descriptor, so "):
        import grpc_tools  # noqa: F401
    with tempfile.TemporaryDirectory() as directory:
        root = pathlib.Path(directory).resolve()
        (root / "in").write_bytes(descriptor_pb2.FileDescriptorSet(file=files.values()).SerializeToString())
        for name, text in sources.items():
            path = (root / "src" / name).resolve()
            if not path.is_relative_to(root / "src"):
                raise ValueError(f"the name of its reference {name} is not a relative path")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(_MAP_ENTRY.sub("option " + _STAND_IN, text), "utf-8")
        command = [sys.executable, "-P", "-m", "grpc_tools.protoc", "-Isrc", "--descriptor_set_in=in", "-oout"]
        command += ["src/" + name for name in sources]
        result = subprocess.run(command, cwd=root, input=b"", capture_output=True, timeout=COMPILER_SECONDS)
        if result.returncode:
            raise ValueError("protoc failed: " + " ".join(result.stderr.decode(errors="replace").split()))
        compiled = descriptor_pb2.FileDescriptorSet.FromString((root / "out").read_bytes()).file
    messages = [each for file in compiled for each in file.message_type]
    for message in messages:
        messages += message.nested_type
        if getattr(message.options, _STAND_IN) and message.name.endswith("Entry"):
            message.options.map_entry = True
    return {each.name: each for each in compiled}
