"""A file as editors and shells save it gives the same result as the clean file, or an error that names the cause."""

import gzip
import json
import os
import threading

import pytest

from kiel import ConfigurationError, properties
from kiel.cli import config_file

HARMLESS = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "bom-crlf": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "no-final-newline": lambda text: text.rstrip("\n").encode(),
    "blank-lines": lambda text: (text + "\n\n").encode(),
}
WIDE = ["utf-16", "utf-16-le", "utf-16-be", "utf-32"]

# In both, line 4 has the only value that is not ASCII.
INI = "# Zoë's cluster\n[DEFAULT]\nbrokers = a:1  # für Tests\nusername = Zoë\n"
PROPERTIES = "# Zoë's cluster\nbootstrap.servers=\\\n  a:1\nclient.id=Zoë\n"

INPUTS = {
    "people.txt": ("Ann\nZoë\n", ["Ann", "Zoë"]),
    "people.jsonl": ('{"name":"Ann"}\n{"name":"Zoë"}\n', ['{"name":"Ann"}', '{"name":"Zoë"}']),
    "people.csv": ("id,name\n1,Ann\n2,Zoë\n", ['{"id": "1", "name": "Ann"}', '{"id": "2", "name": "Zoë"}']),
}


@pytest.fixture(params=["kiel.ini", "client.properties"])
def config(request, ini):
    """The text of a configuration file, and a function that saves bytes as that file and returns its name value."""

    def load(data):
        ini.write_binary(data)
        if request.param == "kiel.ini":
            found = config_file.read(None, ["brokers", "username"], [])
        else:
            found = properties.load(str(ini))
        assert found.pop("brokers") == "a:1"
        (name,) = found.values()
        return name

    return INI if request.param == "kiel.ini" else PROPERTIES, load


@pytest.mark.parametrize("variant", HARMLESS)
def test_config_variant_equals_the_clean_file(config, variant):
    text, load = config
    assert load(HARMLESS[variant](text)) == "Zoë"


def test_invalid_byte_in_a_comment_is_harmless(config):
    text, load = config
    assert load(text.replace("Zoë\n", "Zoe\n").encode("cp1252")) == "Zoe"


@pytest.mark.parametrize("line_ending", ["\n", "\r\n", "\r"])
def test_invalid_byte_in_a_value_names_the_file_and_line(config, ini, line_ending):
    text, load = config
    with pytest.raises(ConfigurationError, match="line 4 is not valid UTF-8") as raised:
        load(text.replace("\n", line_ending).encode("cp1252"))
    assert str(ini) in str(raised.value) and "Zo" not in str(raised.value).replace(str(ini), "")


@pytest.mark.parametrize("encoding", WIDE)
def test_config_in_utf16_names_the_file_and_cause(config, ini, encoding):
    text, load = config
    with pytest.raises(ConfigurationError, match=r"line 1 is not valid UTF-8.*UTF-16") as raised:
        load(text.encode(encoding))
    assert str(ini) in str(raised.value)


def test_invalid_byte_in_another_section_is_harmless(ini):
    ini.write_binary("[other]\nusername = Zoë\n[own]\nusername = Ann\n".encode("cp1252"))
    assert config_file.read("own", ["username"], []) == {"username": "Ann"}


def test_invalid_byte_in_an_overridden_property_is_harmless(ini):
    ini.write_binary((PROPERTIES + "sasl.password=ä\n").encode("cp1252"))
    assert properties.load(str(ini), client_id="own", sasl=None)["client_id"] == "own"


def test_unicode_escape_in_a_property_is_decoded(ini):
    ini.write_binary(PROPERTIES.replace("ë", "\\u00eb").encode("ascii"))
    assert properties.load(str(ini))["client_id"] == "Zoë"


@pytest.fixture(params=["file", "stdin"])
def produce(request, kiel_cluster, kiel_cli, tmpdir):
    """Return a function that runs ``kiel produce``, and returns (exit status, stderr, the values that it sent)."""
    kiel_cluster.create_topic("people", 1)

    def run(name, data, *flags):
        before = len(kiel_cluster.values("people", deserializer=bytes))
        tmpdir.join(name).write_binary(data)
        source = [tmpdir.join(name)] if request.param == "file" else ["--format", "csv"] * name.endswith(".csv")
        source += ["--header-line", 1] * name.endswith(".csv")
        status, _, errors = kiel_cli(kiel_cluster, "produce", "people", *source, *flags, data=data)
        return status, errors, [each.decode() for each in kiel_cluster.values("people", deserializer=bytes)[before:]]

    return run


@pytest.mark.embedded
@pytest.mark.parametrize("name", INPUTS)
def test_input_variant_equals_the_clean_file(produce, name):
    text, values = INPUTS[name]
    for variant, save in HARMLESS.items():
        assert produce(name, save(text)) == (0, "", values), variant
    for encoding in "utf-16", "cp1252":
        assert produce(name, text.encode(encoding), "--encoding", encoding) == (0, "", values), encoding


@pytest.mark.embedded
@pytest.mark.parametrize("name", INPUTS)
def test_input_in_another_encoding_names_the_cause(produce, name):
    text, values = INPUTS[name]
    for data in [text.encode(each) for each in WIDE] + [gzip.compress(text.encode())]:
        status, errors, sent = produce(name, data)
        assert (status, sent) == (1, []) and "--encoding utf-16" in errors and "gzip -dc" in errors
    status, errors, sent = produce(name, text.encode("cp1252"))
    assert status == 1 and "is not valid utf-8; set --encoding" in errors and sent == []


@pytest.mark.embedded
def test_undecodable_line_of_a_pipe_is_reported_and_skipped(kiel_cluster, kiel_cli, tmp_path):
    kiel_cluster.create_topic("people", 1)
    pipe = tmp_path / "people.txt"
    os.mkfifo(pipe)
    threading.Thread(target=pipe.write_bytes, args=[b"Ann\nZo\xeb\nBob\n"], daemon=True).start()
    status, _, errors = kiel_cli(kiel_cluster, "produce", "people", pipe)
    assert status == 1 and "line 2: byte 0xeb" in errors
    assert kiel_cluster.values("people", deserializer=bytes) == [b"Ann", b"Bob"]


@pytest.mark.embedded
@pytest.mark.parametrize("produce", ["file"], indirect=True)
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("last_line, cause", [(b"Zo\xeb!", "line 301: byte 0xeb after 'Zo'"), (b"\0", "NUL")])
def test_wrong_encoding_late_in_a_file_sends_nothing(produce, ending, last_line, cause):
    status, errors, sent = produce("people.txt", ("ë" * 500 + "x" + ending).encode() * 300 + last_line)
    assert (status, sent) == (1, []) and cause in errors and "Nothing was sent" in errors


@pytest.mark.parametrize("name", ["status.txt", "status.csv", "status.tsv", "status.json"])
def test_key_separator_ignores_the_file_name(kiel_cluster, kiel_cli, tmp_path, name):
    kiel_cluster.create_topic("status")
    (tmp_path / name).write_text('ann,{"a": 1, "b": 2}\nbo,open\n')
    assert kiel_cli(kiel_cluster, "produce", "status", tmp_path / name, "-K", ",")[0] == 0
    found = [(each.key, each.value) for each in kiel_cluster.records("status", bytes)]
    assert found == [(b"ann", b'{"a": 1, "b": 2}'), (b"bo", b"open")]


def test_csv_without_a_header_is_sent_only_with_column_names(kiel_cluster, kiel_cli, tmp_path):
    kiel_cluster.create_topic("people")
    path = tmp_path / "export.csv"
    path.write_text("1,Ann\n2,Bob\n")
    status, _, err = kiel_cli(kiel_cluster, "produce", "people", path)
    assert (status, kiel_cluster.values("people")) == (1, []) and "--columns" in err
    status, out, _ = kiel_cli(kiel_cluster, "produce", "people", path, "--columns", "id, name")
    assert status == 0 and "no header, columns: id, name" in out
    assert kiel_cluster.values("people") == [{"id": "1", "name": "Ann"}, {"id": "2", "name": "Bob"}]
    out = kiel_cli(kiel_cluster, "produce", "people", path, "--columns", "id,name", "--header-line", 0, "--json")[1]
    assert json.loads(out)["columns"] == ["id", "name"]


def test_kcat_dump_gets_a_warning(kiel_cluster, kiel_cli):
    kiel_cluster.create_topic("orders")
    line = b'{"topic":"a","partition":0,"offset":7,"tstype":"create","ts":5,"broker":1,"key":null,"payload":"x"}\n'
    status, _, err = kiel_cli(kiel_cluster, "produce", "orders", data=line * 2)
    assert status == 0 and err.count("kcat -J") == 1 and "--restore" in err
    assert kiel_cli(kiel_cluster, "produce", "orders", data=b'{"offset": 7, "payload": "x"}\n')[2] == ""
