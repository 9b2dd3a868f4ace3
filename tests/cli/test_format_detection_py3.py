"""Files as people save them: each gives the records that it has, or an error that says what to do."""

import codecs
import json

import pytest

from kiel.cli.commands.files import csv_to_json, format_detection, text_decoding
from kiel.exc import ConfigurationError, UsageError

ANN = {"id": "1", "name": "Ann"}
BOB = {"id": "2", "name": "Bob"}
TABLE = "id,name\n1,Ann\n2,Bob\n"


def read(data, name="standard input", step=None, **settings):
    """([value], [key], [line], [(line, cause)]) of a file that is read `step` bytes at a time."""
    data = data.encode("utf-8") if isinstance(data, str) else data
    known = format_detection.Settings(**settings)
    format_detection.check(known)
    reader = format_detection.Reader(name, known)
    size = step or len(data) or 1
    pieces = [data[begin : begin + size] for begin in range(0, len(data), size)]
    made = [reader.read(piece, False) for piece in pieces] + [reader.read(b"", True)]
    keys = [key for each in made if each.keys is not None for key in each.keys]
    parts = [[part for each in made for part in getattr(each, what)] for what in ("values", "lines", "refused")]
    return parts[0], keys, parts[1], parts[2]


def values(data, name="standard input", **settings):
    """The values of a file without a line that is refused, however it comes."""
    whole = read(data, name, **settings)
    assert whole[3] == []
    for step in (1, 7):
        assert read(data, name, step, **settings) == whole
    return whole[0]


def documents(data, **settings):
    """The same, as the JSON documents that they are."""
    return [json.loads(value) for value in values(data, settings.pop("name", "people.csv"), **settings)]


def failure(data, name="standard input", **settings):
    with pytest.raises((UsageError, ConfigurationError)) as raised:
        read(data, name, **settings)
    return str(raised.value)


# -- plain lines


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_plain_lines_are_the_same_however_they_were_saved(end, encoding):
    text = end.join(["first", "", "Zoë, 日本", "last"])
    for saved in (text, text + end):
        assert values(saved.encode(encoding)) == [b"first", "Zoë, 日本".encode("utf-8"), b"last"]


def test_lines_keep_their_numbers():
    assert read("a\n\n\nb\n")[2] == [1, 4]
    assert read("a\n\n\nb\n", step=2)[2] == [1, 4]


def test_a_carriage_return_within_a_line_stays():
    assert values("10%\n20%\r30%\n") == [b"10%", b"20%\r30%"]


def test_other_separators_are_part_of_a_line():
    assert values("a\x0bb\x0cc\x1cd\u2028e\x85f\n") == ["a\x0bb\x0cc\x1cd\u2028e\x85f".encode("utf-8")]


def test_a_short_line_of_a_live_pipe_does_not_wait():
    reader = format_detection.Reader("standard input", format_detection.Settings())
    assert reader.read(b"a\n", False).values == [b"a"]
    assert reader.read(b"b\nc", False).values == [b"b"]
    assert reader.read(b"\n", False).values == [b"c"]


def test_an_empty_file_has_no_records():
    for data in ("", "\n\n", "\ufeff"):
        assert values(data) == []
        assert values(data, "people.csv") == []


def test_what_is_not_utf8_is_refused_with_its_line():
    found = read("Zoe\nZoë\nBob\n".encode("latin-1"))
    assert found[0] == [b"Zoe", b"Bob"] and found[2] == [1, 3]
    ((line, cause),) = found[3]
    assert line == 2
    assert all(fact in cause for fact in ("byte 0xeb after 'Zo'", "utf-8", "--encoding", "binary"))
    assert values("Zoe\nZoë\n".encode("latin-1"), encoding="latin-1") == [b"Zoe", "Zoë".encode("utf-8")]


def test_binary_lines_are_sent_as_they_are():
    data = b"\xff\xfe\x00\x01\r\x80\nb\x00\r\n\xef\xbb\xbfc"
    assert values(data, encoding="binary") == [b"\xff\xfe\x00\x01\r\x80", b"b\x00\r", b"\xef\xbb\xbfc"]
    found = read("é→".encode("utf-8") + b"\xff\n", encoding="binary", delimiter="→")
    assert found[:2] == ([b"\xff"], ["é".encode("utf-8")])


def test_a_utf16_file_that_ends_within_a_character_loses_that_line_alone():
    found = read("ab\ncd".encode("utf-16")[:-1])
    assert found[0] == [b"ab"]
    assert [line for line, _ in found[3]] == [2]


@pytest.mark.parametrize("delimiter", [":", "\t", "::"])
def test_a_delimiter_parts_the_key_from_the_value(delimiter):
    text = "a%s1\nb%s%s\nc\n%s4\n".replace("%s", delimiter)
    rest = delimiter.encode("ascii")
    found = read(text, delimiter=delimiter)
    assert found[:3] == ([b"1", rest, b"4"], [b"a", b"b", b""], [1, 2, 4])
    assert found[3] == [(3, "missing the --delimiter between key and value: 'c'")]


# -- JSON


def test_json_lines_are_sent_as_they_stand():
    rows = ['{"b": 1.50, "a": "\\u00e9"}', '{"n": 123456789012345678901234567890}', '"text"', "null"]
    assert values("\ufeff" + "\r\n\r\n".join(rows)) == [row.encode("ascii") for row in rows]
    assert values("\r".join(rows), "events.jsonl") == [row.encode("ascii") for row in rows]


def test_json_that_is_none_is_refused():
    found = read('{"a": 1}\n{"a": }\n{"a": NaN}\n{"a": "NaN"}\n[1\n{"a": 2} {"a": 3}\n')
    assert found[0] == [b'{"a": 1}', b'{"a": "NaN"}'] and found[2] == [1, 4]
    assert [line for line, _ in found[3]] == [2, 3, 5, 6]
    assert found[3][0][1] == "invalid JSON: Expecting value: line 1 column 7 (char 6): '{\"a\": }'"


def test_the_key_is_a_field():
    rows = ['{"id": "é"}', '{"id": 7}', '{"id": 1.50}', '{"id": true}', '{"id": null}', '{"x": 1}', '{"id": {}}', "[]"]
    found = read("\n".join(rows), key="id")
    assert found[1] == ["é".encode("utf-8"), b"7", b"1.50", b"true", None]
    assert found[0] == [row.encode("utf-8") for row in rows[:5]]
    assert found[3] == [
        (6, "missing the --key field: '{\"x\": 1}'"),
        (7, "key field 'id' must be a string or number: '{\"id\": {}}'"),
        (8, "missing the --key field: '[]'"),
    ]


@pytest.mark.parametrize("name", ["standard input", "events.json"])
@pytest.mark.parametrize("text", ['{\n  "a": 1\n}\n', '[\n{"a": 1},\n{"a": 2}\n]', '[{"a": 1},\n{"a": 2}]'])
def test_a_document_over_several_lines_is_not_guessed_at(name, text):
    assert "jq -c" in failure(text, name)
    assert len(values(text, name, format="lines")) == len(text.strip().split("\n"))


def test_a_list_in_a_line_is_not_guessed_at():
    assert "JSON array" in failure('[{"a": 1}, {"a": 2}]\n', "events.json")
    assert values('[{"a": 1}, {"a": 2}]\n', format="json") == [b'[{"a": 1}, {"a": 2}]']


@pytest.mark.parametrize("line", ["[2024-05-01 12:00:00] INFO started", "{name} isn't known", "a,b"])
def test_a_log_is_no_json(line):
    assert values(line + "\nnext\n") == [line.encode("ascii"), b"next"]


@pytest.mark.parametrize(
    "line, reason",
    [
        ("{", "invalid JSON"),
        ('{"key": "a"}', 'requires an object with "value"'),
        ('{"value": "a", "kee": "b"}', "field 'kee'"),
        ('{"value": {}}', '"value" must be'),
        ('{"value": "\\ud800"}', '"value" must be'),
        ('{"value_base64": "?"}', "Base64"),
        ('{"value": "", "value_base64": ""}', "cannot combine"),
        ('{"value": "", "partition": true}', '"partition" must be'),
        ('{"value": "", "timestamp": -2}', '"timestamp" must be'),
        ('{"value": "", "headers": [{"name": null, "value": ""}]}', '"headers" must be'),
    ],
)
def test_restore_rejects_only_invalid_line(line, reason):
    restored, keys, _, ((number, cause),) = read(line + '\n{"key": "k", "value": null}', restore=True)
    assert (restored, keys, number) == ([None], [b"k"], 1) and reason in cause


# -- CSV


def test_a_row_is_an_object_with_the_names_of_the_header():
    assert values(TABLE, "people.csv") == [b'{"id": "1", "name": "Ann"}', b'{"id": "2", "name": "Bob"}']
    assert values(TABLE, format="csv") == [b'{"id": "1", "name": "Ann"}', b'{"id": "2", "name": "Bob"}']
    assert read(TABLE, "people.csv", key="name")[1:3] == ([b"Ann", b"Bob"], [2, 3])


@pytest.mark.parametrize(
    "text",
    [
        TABLE.replace("\n", "\r\n"),
        TABLE.replace("\n", "\r"),
        TABLE[:-1],
        "\ufeff" + TABLE,
        TABLE.replace(",", ";"),
        TABLE.replace(",", "\t"),
        TABLE.replace(",", "|"),
        TABLE.replace(",", ", "),
        TABLE.replace("\n", "\n\n"),
        "\n\n" + TABLE + "\n\n",
        TABLE + ",\n,\n  \n",
        TABLE.replace("\n", ",\n"),
        '"id","name"\n"1","Ann"\n"2","Bob"\n',
        "sep=;\n" + TABLE.replace(",", ";"),
        "Our people\n\n" + TABLE,
        ",Our people\n,\n" + TABLE,
        "Our people,\n" + TABLE,
        "Our people,\n,\n" + TABLE,
    ],
)
def test_tables_are_the_same_however_they_were_saved(text):
    assert documents(text) == [ANN, BOB]
    assert documents(text.encode("utf-16")) == [ANN, BOB]


@pytest.mark.parametrize(
    "text, expected",
    [
        (",id,name\n0,1,Ann\n", dict(ANN, index="0")),
        ('"";"id";"name"\r\n"0";1;"Ann"\r\n', dict(ANN, index="0")),
        (",name\n0,Ann\n", {"index": "0", "name": "Ann"}),
        (",0,1\n0,5,6\n", {"index": "0", "0": "5", "1": "6"}),
        (",index\n0,5\n", {"level_0": "0", "index": "5"}),
        (",,name\n0,b,Ann\n", {"level_0": "0", "level_1": "b", "name": "Ann"}),
    ],
)
def test_unnamed_index_column(text, expected):
    assert documents(text) == [expected]


def test_texts_stay_as_they_are():
    text = 'a;b\n1,5;"say ""hi""; \\n"\n 007 ;"two\r\nlines"\n5" pipe;%s\n'
    assert documents(text) == [
        {"a": "1,5", "b": 'say "hi"; \\n'},
        {"a": " 007 ", "b": "two\nlines"},
        {"a": '5" pipe', "b": "%s"},
    ]
    assert read(text, "a.csv")[2] == [2, 3, 5]


def test_names_may_have_anything_in_them():
    assert documents('100%,"a ""b"", %s"\n1,2\n') == [{"100%": "1", 'a "b", %s': "2"}]


def test_a_first_row_of_many_lines():
    text = "\n".join(str(number) for number in range(300))
    for step in (None, 500):
        found = read('id,text\n1,"%s"\n2,b\n' % text, "a.csv", step)
        assert [json.loads(value)["text"] for value in found[0]] == [text, "b"]
        assert found[2] == [2, 302]
    assert documents("\n" * 300 + TABLE) == [ANN, BOB]


def test_a_table_of_one_column():
    assert documents("name\nAnn\n  \nBob\n") == [{"name": "Ann"}, {"name": "Bob"}]


@pytest.mark.parametrize("step", [None, 1])
def test_title_above_one_column_is_not_the_header(step):
    text = "Subscribers\n\nname\nAnn\nBob\n"
    assert "--header-line 1, or --header-line 3" in failure(text, "people.csv", step=step)
    assert documents(text, header=3) == [{"name": "Ann"}, {"name": "Bob"}]
    assert documents("name\n\nAnn\nBob\n", header=1) == [{"name": "Ann"}, {"name": "Bob"}]
    assert documents("name\r\r\nAnn\r\r\nBob\r\r\n") == [{"name": "Ann"}, {"name": "Bob"}]


@pytest.mark.parametrize("names", [["Ann", "Bob;Rob", "Cid"], ["Ann", "Bob", "Cid|Sid"]])
def test_delimiter_in_a_few_values_of_one_column(names):
    assert documents("\n".join(["name"] + names)) == [{"name": name} for name in names]


@pytest.mark.parametrize("rows", ["Ann;Anna\nBob;Rob", "Ann\nBob;Rob", "Ann\nBob\n\nCid;Sid"])
def test_advised_header_line_keeps_all_rows_of_one_column(rows):
    text = "name\n%s\n" % rows
    assert "as in --header-line 1," in failure(text, "people.csv")
    assert documents(text, header=1) == [{"name": name} for name in rows.split()]


def test_unquoted_comma_in_one_column_rejects_only_its_row():
    sent, _, _, ((line, cause),) = read("name\nAnn\nRoe, Bob\nCid\n", "people.csv")
    assert (len(sent), line) == (2, 3) and "quote the value" in cause


def test_a_header_alone_has_no_records():
    assert documents("id,name\n") == []


def test_a_row_that_does_not_fit_is_refused_with_its_line():
    found = read("id,name\n1,Ann\n2\n3,Cid,x\n4,Dan\n", "people.csv")
    assert found[2] == [2, 5]
    assert found[3] == [
        (3, "the row has 1 column but the header has 2: '2'"),
        (4, "the row has 3 columns but the header has 2: '3,Cid,x'"),
    ]


@pytest.mark.parametrize("step", [None, 1, 9])
@pytest.mark.parametrize("before", ["", "0,Zoe\n"])
@pytest.mark.parametrize(
    "row",
    [
        '1,"Ann" Lee',
        '1,"Ann\n8,inner\n9,inner" Lee',
        '1,"Ann\nsaid "hi", and\n8,inner\nleft"',
        '1,"Ann "the" best\n8,inner\nLee"',
        '"1"x,"Ann\n8,inner\n"',
        '1,"%s\n8,""inner""\n9,inner\n"' % ("x" * 101),
        '1,"Ann\n%s"' % ("8,inner\n" * 30),
    ],
    ids=range(7),
)
def test_lines_of_a_rejected_row_are_not_rows(row, before, step, monkeypatch):
    monkeypatch.setattr(csv_to_json, "LONGEST_CELL", 100)
    text = "id,name\n%s%s\n2,Bob\n" % (before, row)
    sent, _, lines, ((line, cause),) = read(text, "people.csv", step)
    assert [json.loads(value)["name"] for value in sent] == ["Zoe"] * bool(before) + ["Bob"]
    assert (line, lines[-1]) == (3 if before else 2, text.count("\n"))
    assert ("next %d line" % row.count("\n") in cause) == ("\n" in row)


@pytest.mark.parametrize("step", [None, 1, 9])
@pytest.mark.parametrize("rest", ["3,Cid\n4,Dan\n5,Eve\n", '3,"Cid"\n4,"Dan\n5,inner"\n'])
def test_unclosed_quote_rejects_the_rest_of_the_file(rest, step):
    sent, _, _, ((line, cause),) = read('id,name\n1,Ann\n2,"Bob\n' + rest, "people.csv", step)
    assert [json.loads(value) for value in sent] == [ANN]
    assert line == 3 and cause.startswith("unclosed quote") and "next 3 line" in cause


@pytest.mark.parametrize("start, line", [('id,name\n1,"Ann\n', 2), ('"id,name\n', 1)])
def test_unclosed_quote_in_an_endless_pipe_is_reported(monkeypatch, start, line):
    monkeypatch.setattr(csv_to_json, "LONGEST_CELL", 100)
    monkeypatch.setattr(csv_to_json, "LONGEST_LINE", 1000)
    reader = format_detection.Reader("standard input", format_detection.Settings(format="csv"))
    with pytest.raises(UsageError, match="line %d: unclosed quote" % line):
        for chunk in [start] + ["2,Bob\n" * 10] * 30:
            assert not reader.read(chunk.encode(), False).values


@pytest.mark.parametrize(
    "text, part",
    [
        ("a,b;c\n1,2;3\n", "line 1 could be ',' or ';'; set --delimiter"),
        ("a,b,a\n1,2,3\n", "duplicate column 'a'"),
        ("a,,b\n0,1,2\n", "column 2 has no name"),
        ("People\nid,name\n1,Ann\n2,Bob\n", "--header-line 2"),
        ("People, 2024\nid,name,age\n1,Ann,7\n2,Bob,8\n", "--header-line"),
        ("name\nDoe, Ann\nRoe, Bob\n", "--header-line"),
        (",name\na,Ann\n", "--header-line 1"),
        ("price\n1,5\n2,5\n", "--header-line"),
        ("1,2\n3,4\n", "--header-line"),
    ],
)
def test_what_is_ambiguous_is_not_guessed_at(text, part):
    assert part in failure(text, "people.csv")


def test_what_is_ambiguous_can_be_named():
    assert documents("People\n" + TABLE, header=2) == [ANN, BOB]
    assert read("People\n2024\n\n" + TABLE, "people.csv", header=2)[2] == [5, 6]
    assert documents("People, 2024\nid,name,age\n1,Ann,7\n", header=2) == [{"id": "1", "name": "Ann", "age": "7"}]
    assert documents("name\nDoe, Ann\nRoe, Bob\n", delimiter="\t") == [{"name": "Doe, Ann"}, {"name": "Roe, Bob"}]
    assert documents(",name\na,Ann\n", header=1) == [{"index": "a", "name": "Ann"}]
    assert documents("1,2\n3,4\n", header=1) == [{"1": "3", "2": "4"}]
    assert documents("a,b;c\n1,2;3\n", delimiter=";") == [{"a,b": "1,2", "c": "3"}]


def test_a_header_that_is_not_there():
    assert "people.csv: --header-line 9" in failure(TABLE, "people.csv", header=9)


def test_rows_of_a_live_pipe_do_not_wait():
    reader = format_detection.Reader("standard input", format_detection.Settings(format="csv"))
    assert reader.read(b"id,name\n", False).values == ()
    assert reader.read(b"1,Ann\n", False).values == [b'{"id": "1", "name": "Ann"}']
    assert reader.read(b"2,Bob\n", False).values == [b'{"id": "2", "name": "Bob"}']


def test_a_missing_column_is_named_with_those_that_there_are():
    assert "not found; available columns: 'id', 'name'" in failure(TABLE, "people.csv", key="ID")


# -- what is no such file


@pytest.mark.parametrize("begin, part", [(b"\x1f\x8b\x08\0", "gzip -dc"), (b"PK\x03\x04", "save the sheet as CSV")])
def test_files_that_are_no_text_are_named(begin, part):
    assert part in failure(begin + b"\xff\0\n")


def test_an_encoding_that_the_file_denies():
    assert "omit --encoding cp1252" in failure(codecs.BOM_UTF8 + b"a\n", encoding="cp1252")


@pytest.mark.parametrize("byte", [b"x", b" "])
def test_oversized_first_line_is_not_rescanned(byte):
    # Rescanning the buffer for each of these 16,000 chunks would process 256 GiB.
    assert "line 1 is longer than 32 MiB" in failure(byte * (text_decoding.LONGEST_LINE + 1), step=2048)


def test_a_line_without_an_end(monkeypatch):
    monkeypatch.setattr(text_decoding, "LONGEST_LINE", 1000)
    assert "line 1 is longer" in failure(b"a" * 3000, step=100)
    assert "line 2 is longer" in failure(b"a\n" + b"a" * 3000, step=100)


@pytest.mark.parametrize(
    "settings, part",
    [
        ({"format": "lines", "key": "id"}, "--key requires"),
        ({"format": "json", "delimiter": ","}, "--delimiter does not apply"),
        ({"format": "csv", "delimiter": "::"}, "one character"),
        ({"format": "csv", "encoding": "binary"}, "requires plain lines"),
        ({"format": "json", "header": 2}, "--header-line requires CSV"),
        ({"encoding": "utf-9"}, "unknown --encoding"),
        ({"encoding": "hex"}, "unknown --encoding"),
        ({"delimiter": ""}, "--delimiter must not be empty"),
        ({"null_marker": ""}, "-Z requires a key delimiter"),
        ({"null_marker": "x", "format": "csv"}, "require plain lines"),
        ({"restore": True, "key": "id"}, "omit --format, --key"),
        ({"key": "id"}, "--key requires"),
    ],
)
def test_settings_that_do_not_go_together(settings, part):
    assert part in failure("a\n", **settings)


def test_nothing_from_a_file_steers_a_terminal():
    text = "\x1b[2J\u202e"
    told = [cause for _, cause in read('{"a": 1}\n{%s\n' % text)[3]]
    told += [failure(TABLE, "people.csv", key=text), failure("%s,%s\n1,2\n" % (text, text), text + ".csv")]
    assert len(told) == 3
    assert not [each for each in told if "\x1b" in each or "\u202e" in each]
