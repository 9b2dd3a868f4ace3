"""Input file parsing: every file yields either its records or an error that says what to do."""

import codecs
import json
import math
import tracemalloc

import pytest

from kiel.cli.commands.files import csv_parser, format_detector, line_formats, text_decoder
from kiel.exc import ConfigurationError, UsageError

ANN = {"id": "1", "name": "Ann"}
BOB = {"id": "2", "name": "Bob"}
PEOPLE_CSV = "id,name\n1,Ann\n2,Bob\n"


def read(data, name="standard input", chunk_size=None, max_record_bytes=math.inf, **settings):
    """Read `data` in chunks of `chunk_size` bytes. Return (values, keys, line numbers, [(rejected line, cause)])."""
    data = data.encode("utf-8") if isinstance(data, str) else data
    options = format_detector.Settings(**settings)
    format_detector.check(options)
    reader = format_detector.FormatDetector(name, options, max_record_bytes)
    size = chunk_size or len(data) or 1
    chunks = [data[start : start + size] for start in range(0, len(data), size)]
    results = [reader.read(chunk, False) for chunk in chunks] + [reader.read(b"", True)]
    keys = [key for each in results if each.keys is not None for key in each.keys]
    parts = [[part for each in results for part in getattr(each, field)] for field in ("values", "lines", "refused")]
    return parts[0], keys, parts[1], parts[2]


def values(data, name="standard input", **settings):
    """Return the values of a file. No line may be rejected, and the chunk size must not affect the result."""
    whole = read(data, name, **settings)
    assert whole[3] == []
    for chunk_size in (1, 7):
        assert read(data, name, chunk_size, **settings) == whole
    return whole[0]


def documents(data, **settings):
    """Return the values of a file as parsed JSON documents. By default, its header is on line 1."""
    if not settings.keys() & {"key", "columns"}:
        settings.setdefault("header", 1)
    return [json.loads(value) for value in values(data, settings.pop("name", "people.csv"), **settings)]


def error_message(data, name="standard input", **settings):
    with pytest.raises((UsageError, ConfigurationError)) as raised:
        read(data, name, **settings)
    return str(raised.value)


# -- plain lines


@pytest.mark.parametrize("line_ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_plain_lines_are_independent_of_encoding_and_line_ending(line_ending, encoding):
    text = line_ending.join(["first", "", "Zoë, 日本", "last"])
    for saved in (text, text + line_ending):
        found = values(saved.encode(encoding), encoding=None if "utf-8" in encoding else encoding)
        assert found == [b"first", "Zoë, 日本".encode(), b"last"]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_utf16_without_the_option_is_rejected_before_any_record(encoding):
    assert "set --encoding utf-16" in error_message("first\nlast\n".encode(encoding))


def test_nul_character_requires_the_binary_encoding():
    assert "--encoding binary" in error_message(b"a\0b\n", encoding="utf-8")
    assert values(b"a\0b\n", encoding="binary") == [b"a\0b"]


def test_encoding_that_contradicts_byte_order_mark_is_rejected():
    assert "omit --encoding cp1252" in error_message(codecs.BOM_UTF8 + b"a\n", encoding="cp1252")
    assert "no utf-16 byte order mark" in error_message(b"first\n", encoding="utf-16")


def test_line_numbers_count_blank_lines():
    assert read("a\n\n\nb\n")[2] == [1, 4]
    assert read("a\n\n\nb\n", chunk_size=2)[2] == [1, 4]


def test_carriage_return_within_line_is_preserved():
    assert values("10%\n20%\r30%\n") == [b"10%", b"20%\r30%"]


def test_unicode_line_separators_do_not_split_lines():
    assert values("a\x0bb\x0cc\x1cd\u2028e\x85f\n") == ["a\x0bb\x0cc\x1cd\u2028e\x85f".encode("utf-8")]


def test_complete_line_is_returned_before_end_of_input():
    reader = format_detector.FormatDetector("standard input", format_detector.Settings())
    assert reader.read(b"a\n", False).values == [b"a"]
    assert reader.read(b"b\nc", False).values == [b"b"]
    assert reader.read(b"\n", False).values == [b"c"]


def test_empty_file_has_no_records():
    for data in ("", "\n\n", "\ufeff"):
        assert values(data) == []
        assert values(data, "people.csv") == []


@pytest.mark.parametrize("settings", [{"header": 1}, {"header": 1, "columns": ["id"]}, {"key": "id"}])
@pytest.mark.parametrize("data", ["", "\n", "\ufeff", "id", "id\n"])
def test_csv_without_rows_has_no_records(data, settings):
    assert values(data, "people.csv", **settings) == []


def test_invalid_utf8_line_is_rejected_with_line_number():
    found = read("Zoe\nZoë\nBob\n".encode("latin-1"))
    assert found[0] == [b"Zoe", b"Bob"] and found[2] == [1, 3]
    ((line, cause),) = found[3]
    assert line == 2
    assert all(fact in cause for fact in ("byte 0xeb after 'Zo'", "utf-8", "--encoding", "binary"))
    assert values("Zoe\nZoë\n".encode("latin-1"), encoding="latin-1") == [b"Zoe", "Zoë".encode()]


def test_binary_encoding_keeps_bytes_unchanged():
    data = b"\xff\xfe\x00\x01\r\x80\nb\x00\r\n\xef\xbb\xbfc"
    assert values(data, encoding="binary") == [b"\xff\xfe\x00\x01\r\x80", b"b\x00\r", b"\xef\xbb\xbfc"]
    found = read("é→".encode() + b"\xff\n", encoding="binary", delimiter="→")
    assert found[:2] == ([b"\xff"], ["é".encode()])


def test_truncated_utf16_character_rejects_only_last_line():
    found = read("ab\ncd".encode("utf-16")[:-1], encoding="utf-16")
    assert found[0] == [b"ab"]
    assert [line for line, _ in found[3]] == [2]


@pytest.mark.parametrize("delimiter", [":", "\t", "::"])
def test_delimiter_splits_key_from_value(delimiter):
    text = "a%s1\nb%s%s\nc\n%s4\n".replace("%s", delimiter)
    rest = delimiter.encode("ascii")
    found = read(text, delimiter=delimiter)
    assert found[:3] == ([b"1", rest, b"4"], [b"a", b"b", b""], [1, 2, 4])
    assert found[3] == [(3, "missing the separator between key and value: 'c'")]


@pytest.mark.parametrize("delimiter", [":", "\t", " "])
def test_line_of_spaces_between_keyed_lines_is_empty(delimiter):
    text = "  \na:1\n \t\nb: \n".replace(":", delimiter)
    assert read(text, delimiter=delimiter) == ([b"1", b" "], [b"a", b"b"], [2, 4], [])


# -- JSON


def test_json_lines_are_not_reserialized():
    rows = ['{"b": 1.50, "a": "\\u00e9"}', '{"n": 123456789012345678901234567890}', '"text"', "null"]
    assert values("\ufeff" + "\r\n\r\n".join(rows)) == [row.encode("ascii") for row in rows]
    assert values("\r".join(rows), "events.jsonl") == [row.encode("ascii") for row in rows]


def test_invalid_json_lines_are_rejected_individually():
    found = read('{"a": 1}\n{"a": }\n{"a": NaN}\n{"a": "NaN"}\n[1\n{"a": 2} {"a": 3}\n')
    assert found[0] == [b'{"a": 1}', b'{"a": "NaN"}'] and found[2] == [1, 4]
    assert [line for line, _ in found[3]] == [2, 3, 5, 6]
    assert found[3][0][1] == "invalid JSON: Expecting value: line 1 column 7 (char 6): '{\"a\": }'"


def test_key_option_takes_record_key_from_json_field():
    rows = ['{"id": "é"}', '{"id": 7}', '{"id": 1.50}', '{"id": true}', '{"id": null}', '{"x": 1}', '{"id": {}}', "[]"]
    found = read("\n".join(rows), key="id")
    assert found[1] == ["é".encode(), b"7", b"1.50", b"true", None]
    assert found[0] == [row.encode("utf-8") for row in rows[:5]]
    assert found[3] == [
        (6, "missing the --key field: '{\"x\": 1}'"),
        (7, "key field 'id' must be a string or number: '{\"id\": {}}'"),
        (8, "missing the --key field: '[]'"),
    ]


def test_key_option_takes_a_nested_field_unless_a_name_has_the_dot():
    rows = [
        '{"a": {"id": 1.50}}',
        '{"a.id": "own", "a": {"id": 2}}',
        '{"a": {"id": null}}',
        '{"a": null}',
        '{"a": "id"}',
    ]
    _, keys, _, refused = read("\n".join(rows), key="a.id")
    assert keys == [b"1.50", b"own", None]
    assert refused == [(number, "missing the --key field: %r" % rows[number - 1]) for number in (4, 5)]
    assert read("a.id,name\n7,Ann\n", "people.csv", key="a.id")[1] == [b"7"]


@pytest.mark.parametrize("name", ["standard input", "events.json"])
@pytest.mark.parametrize("text", ['{\n  "a": 1\n}\n', '[\n{"a": 1},\n{"a": 2}\n]', '[{"a": 1},\n{"a": 2}]'])
def test_multiline_json_document_is_rejected_with_jq_hint(name, text):
    assert "jq -c" in error_message(text, name)
    assert len(values(text, name, format="lines")) == len(text.strip().split("\n"))


def test_single_line_json_array_requires_explicit_format():
    assert "JSON array" in error_message('[{"a": 1}, {"a": 2}]\n', "events.json")
    assert values('[{"a": 1}, {"a": 2}]\n', format="json") == [b'[{"a": 1}, {"a": 2}]']


@pytest.mark.parametrize("line", ["[2024-05-01 12:00:00] INFO started", "{name} isn't known", "a,b"])
def test_log_lines_are_not_detected_as_json(line):
    assert values(line + "\nnext\n") == [line.encode("ascii"), b"next"]


@pytest.mark.parametrize(
    "line, reason",
    [
        ("{", "invalid JSON"),
        ('{"key": "a"}', 'requires an object with "value"'),
        ('{"value": "a", "kee": "b"}', "field 'kee'"),
        ('{"value": {"a": NaN}}', "NaN is not a JSON number"),
        ('{"value": 1, "headers": {"a": "\\ud800"}}', '"value" must be'),
        ('{"value": 1, "headers": "a=b"}', '"headers" must be an object'),
        ('{"value": {}, "value_base64": ""}', "cannot combine"),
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


def test_csv_row_becomes_json_object_keyed_by_header():
    assert values(PEOPLE_CSV, "people.csv", header=1) == [b'{"id": "1", "name": "Ann"}', b'{"id": "2", "name": "Bob"}']
    assert values(PEOPLE_CSV, format="csv", header=1) == [b'{"id": "1", "name": "Ann"}', b'{"id": "2", "name": "Bob"}']
    assert read(PEOPLE_CSV, "people.csv", key="name")[1:3] == ([b"Ann", b"Bob"], [2, 3])


@pytest.mark.parametrize(
    "text",
    [
        PEOPLE_CSV.replace("\n", "\r\n"),
        PEOPLE_CSV.replace("\n", "\r"),
        PEOPLE_CSV[:-1],
        "\ufeff" + PEOPLE_CSV,
        PEOPLE_CSV.replace(",", ";"),
        PEOPLE_CSV.replace(",", "\t"),
        PEOPLE_CSV.replace(",", "|"),
        PEOPLE_CSV.replace(",", ", "),
        PEOPLE_CSV.replace("\n", "\n\n"),
        "\n\n" + PEOPLE_CSV + "\n\n",
        PEOPLE_CSV + ",\n,\n  \n",
        PEOPLE_CSV.replace("\n", ",\n"),
        '"id","name"\n"1","Ann"\n"2","Bob"\n',
        "sep=;\n" + PEOPLE_CSV.replace(",", ";"),
    ],
)
def test_csv_dialects_yield_same_records(text):
    assert documents(text) == documents(text, key="id") == [ANN, BOB]
    assert documents(text.encode("utf-16"), encoding="utf-16") == [ANN, BOB]


@pytest.mark.parametrize("delimiter", csv_parser.DELIMITERS)
@pytest.mark.parametrize("title", ["People\n", "People\n2024\n\n", ",People\n,\n", "People,\n", '"All, 2024",\n,\n'])
def test_key_column_finds_the_header_below_a_title(title, delimiter):
    assert documents((title + PEOPLE_CSV).replace(",", delimiter), key="ID") == [ANN, BOB]


def test_title_may_contain_another_delimiter():
    assert documents("People, 2024\n\n" + PEOPLE_CSV.replace(",", ";"), key="id") == [ANN, BOB]


@pytest.mark.parametrize("text", ["Ann,Oslo\nname,Lyon\nCy,Graz\n", "Ann\nname\nCy\n"])
def test_key_column_in_a_later_data_row_is_not_a_header(text):
    assert "no header with the --key column; line 1 is 'Ann" in error_message(text, "people.csv", key="name")


def test_missing_key_column_in_an_endless_pipe_is_reported():
    reader = format_detector.FormatDetector("standard input", format_detector.Settings(format="csv", key="uid"))
    with pytest.raises(UsageError, match="no header with the --key column"):
        for _ in range(csv_parser.SEARCHED_ROWS):
            reader.read(b"1,Ann\n", False)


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
def test_unnamed_csv_index_columns_get_default_names(text, expected):
    assert documents(text) == [expected]


def test_csv_cell_text_is_preserved():
    text = 'a;b\n1,5;"say ""hi""; \\n"\n 007 ;"two\r\nlines"\n5" pipe;%s\n'
    assert documents(text) == [
        {"a": "1,5", "b": 'say "hi"; \\n'},
        {"a": " 007 ", "b": "two\nlines"},
        {"a": '5" pipe', "b": "%s"},
    ]
    assert read(text, "a.csv", header=1)[2] == [2, 3, 5]


def test_csv_column_names_may_contain_quotes_commas_and_percent_signs():
    assert documents('rate %,"a ""b"", %s"\n1,2\n') == [{"rate %": "1", 'a "b", %s': "2"}]


def test_long_multiline_first_csv_row_is_one_record():
    text = "\n".join(str(number) for number in range(300))
    for chunk_size in (None, 500):
        found = read('id,text\n1,"%s"\n2,b\n' % text, "a.csv", chunk_size, header=1)
        assert [json.loads(value)["text"] for value in found[0]] == [text, "b"]
        assert found[2] == [2, 302]
    assert documents("\n" * 300 + PEOPLE_CSV) == [ANN, BOB]


def test_single_column_csv_yields_one_record_per_nonblank_row():
    assert documents("name\nAnn\n  \nBob\n") == [{"name": "Ann"}, {"name": "Bob"}]


def test_header_line_selects_the_header_of_one_column():
    text = "Subscribers\n\nname\nAnn\nBob\n"
    assert documents(text, header=3) == [{"name": "Ann"}, {"name": "Bob"}]
    assert documents("name\n\nAnn\nBob\n", header=1) == [{"name": "Ann"}, {"name": "Bob"}]
    assert documents("name\r\r\nAnn\r\r\nBob\r\r\n") == [{"name": "Ann"}, {"name": "Bob"}]


@pytest.mark.parametrize("names", [["Ann", "Bob;Rob", "Cid"], ["Ann", "Bob", "Cid|Sid"]])
def test_occasional_delimiter_does_not_split_single_column_csv(names):
    assert documents("\n".join(["name"] + names)) == [{"name": name} for name in names]


@pytest.mark.parametrize("rows", ["Ann;Anna\nBob", "Ann\nBob;Rob", "Ann\nBob\n\nCid;Sid"])
def test_header_line_keeps_all_rows_of_single_column_csv(rows):
    text = "name\n%s\n" % rows
    assert documents(text, header=1) == [{"name": name} for name in rows.split()]


def test_unquoted_comma_in_one_column_rejects_only_its_row():
    sent, _, _, ((line, cause),) = read("name\nAnn\nRoe, Bob\nCid\n", "people.csv", header=1)
    assert (len(sent), line) == (2, 3) and "quote the value" in cause


def test_csv_with_only_header_has_no_records():
    assert documents("id,name\n") == []


def test_csv_row_with_wrong_column_count_is_rejected_with_line_number():
    found = read("id,name\n1,Ann\n2\n3,Cid,x\n4,Dan\n", "people.csv", header=1)
    assert found[2] == [2, 5]
    assert found[3] == [
        (3, "the row has 1 column but the header has 2: '2'"),
        (4, "the row has 3 columns but the header has 2: '3,Cid,x'"),
    ]


@pytest.mark.parametrize("chunk_size", [None, 1, 9])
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
def test_rejected_multiline_csv_row_is_skipped_entirely(row, before, chunk_size, monkeypatch):
    monkeypatch.setattr(csv_parser, "MAX_CELL_LENGTH", 100)
    text = "id,name\n%s%s\n2,Bob\n" % (before, row)
    sent, _, lines, ((line, cause),) = read(text, "people.csv", chunk_size, header=1)
    assert [json.loads(value)["name"] for value in sent] == ["Zoe"] * bool(before) + ["Bob"]
    assert (line, lines[-1]) == (3 if before else 2, text.count("\n"))
    assert ("next %d line" % row.count("\n") in cause) == ("\n" in row)


@pytest.mark.parametrize("chunk_size", [None, 1, 9])
@pytest.mark.parametrize("rest", ["3,Cid\n4,Dan\n5,Eve\n", '3,"Cid"\n4,"Dan\n5,inner"\n'])
def test_unclosed_quote_rejects_the_rest_of_the_file(rest, chunk_size):
    sent, _, _, ((line, cause),) = read('id,name\n1,Ann\n2,"Bob\n' + rest, "people.csv", chunk_size, header=1)
    assert [json.loads(value) for value in sent] == [ANN]
    assert line == 3 and cause.startswith("unclosed quote") and "next 3 line" in cause


@pytest.mark.parametrize("start, line", [('id,name\n1,"Ann\n', 2), ('"id,name\n', 1)])
def test_unclosed_quote_in_an_endless_pipe_is_reported(monkeypatch, start, line):
    monkeypatch.setattr(csv_parser, "MAX_CELL_LENGTH", 100)
    monkeypatch.setattr(csv_parser, "MAX_LINE_LENGTH", 1000)
    reader = format_detector.FormatDetector("standard input", format_detector.Settings(format="csv", header=1))
    with pytest.raises(UsageError, match="line %d: unclosed quote" % line):
        for chunk in [start] + ["2,Bob\n" * 10] * 30:
            assert not reader.read(chunk.encode(), False).values


@pytest.mark.parametrize(
    "text, message",
    [
        ("a,b;c\n1,2;3\n", "line 1 could be ',' or ';'; set --delimiter"),
        ("a,b,a\n1,2,3\n", "duplicate column 'a'"),
        ("a,,b\n0,1,2\n", "column 2 has no name"),
    ],
)
def test_ambiguous_csv_header_or_delimiter_raises_error(text, message):
    for chunk_size in None, 1:
        assert message in error_message(text, "people.csv", chunk_size=chunk_size, header=1)


@pytest.mark.parametrize("title", ["People\n\n", "People;\n;\n", "# People\n# Exported in May\n"])
def test_header_line_at_a_title_sends_nothing(title):
    assert "--header-line 3 if it is a title" in error_message(title + "id;name\n1;Ann\n", "people.csv", header=1)


def test_row_below_the_header_chooses_between_delimiters():
    assert documents("id;price, EUR\n1;5\n") == [{"id": "1", "price, EUR": "5"}]


def test_header_line_and_delimiter_options_resolve_ambiguous_csv():
    assert documents("People\n" + PEOPLE_CSV, header=2) == [ANN, BOB]
    assert read("People\n2024\n\n" + PEOPLE_CSV, "people.csv", header=4)[2] == [5, 6]
    assert documents("name\na;b\nc;d\n", delimiter=",") == [{"name": "a;b"}, {"name": "c;d"}]
    assert documents("People, 2024\nid,name,age\n1,Ann,7\n", header=2) == [{"id": "1", "name": "Ann", "age": "7"}]
    assert documents("name\nDoe, Ann\nRoe, Bob\n", delimiter="\t") == [{"name": "Doe, Ann"}, {"name": "Roe, Bob"}]
    assert documents(",name\na,Ann\n", header=1) == [{"index": "a", "name": "Ann"}]
    assert documents("1,2\n3,4\n", header=1) == [{"1": "3", "2": "4"}]
    assert documents("a,b;c\n1,2;3\n", delimiter=";") == [{"a,b": "1,2", "c": "3"}]


def test_header_line_beyond_end_of_file_raises_error():
    assert "people.csv: --header-line 9" in error_message(PEOPLE_CSV, "people.csv", header=9)


def test_csv_row_is_returned_before_end_of_input():
    reader = format_detector.FormatDetector("standard input", format_detector.Settings(format="csv", header=1))
    assert reader.read(b"id,name\n", False).values == ()
    assert reader.read(b"1,Ann\n", False).values == [b'{"id": "1", "name": "Ann"}']
    assert reader.read(b"2,Bob\n", False).values == [b'{"id": "2", "name": "Bob"}']


def test_unknown_key_column_error_lists_available_columns():
    assert "line 1 is 'id,name'" in error_message(PEOPLE_CSV, "people.csv", key="uid")
    assert "available columns: 'id', 'name'" in error_message(PEOPLE_CSV, "people.csv", key="uid", header=1)


def test_key_column_ignores_case_unless_that_is_ambiguous():
    assert read("ID,name\n1,Ann\n", "people.csv", key="id")[1] == [b"1"]
    assert read("ID,id\n1,2\n", "people.csv", key="id")[1] == [b"2"]
    assert "'ID' or 'Id'" in error_message("ID,Id\n1,2\n", "people.csv", key="id")


@pytest.mark.parametrize("row", ["Ann,Berg,Oslo", "9f86d081;open", "ann", "1,Ann", "id,name"])
def test_csv_without_a_stated_header_sends_nothing(row):
    for chunk_size in None, 1:
        message = error_message("\n%s\n%s\n" % (row, row.upper()), "export.csv", chunk_size=chunk_size)
        assert all(each in message for each in ("line 2 is %r" % row, "--header-line 2", "--columns"))


def test_header_may_have_numeric_column_names():
    assert documents("country,2025\nPeru,7\n", header=1) == [{"country": "Peru", "2025": "7"}]


@pytest.mark.parametrize(
    "text",
    [
        "1,Ann\n2,Bob\n",
        "\ufeff1;Ann\r\n2;Bob",
        "\n \n1\tAnn\n\t\n2\tBob\n",
        ",\n1,Ann\n2,Bob\n",
        '"1", "Ann"\n"2", "Bob"\n',
        "1,Ann,\n2,Bob,\n",
        "sep=|\n1|Ann\n2|Bob\n",
    ],
)
def test_columns_option_sends_every_row(text):
    assert documents(text, name="standard input", columns=["id", "name"]) == [ANN, BOB]
    assert read(text, columns=["id", "name"], key="id")[1] == [b"1", b"2"]


def test_columns_option_questions_a_title():
    text = "People,\n1,Ann\n"
    assert "--header-line 1 if it is a title" in error_message(text, columns=["id", "name"])
    assert documents(text, columns=["id", "name"], header=1) == [ANN]
    assert documents(text, columns=["id", "name"], header=0) == [{"id": "People", "name": ""}, ANN]


def test_columns_option_accepts_one_column_a_multiline_cell_and_no_rows():
    assert documents("a;b\nc\n", columns=["id"]) == [{"id": "a;b"}, {"id": "c"}]
    assert documents('1;"A\nnn"\n', columns=["id", "name"]) == [{"id": "1", "name": "A\nnn"}]
    assert documents("\n", columns=["id"]) == []


@pytest.mark.parametrize(
    "text, message",
    [
        ("\n1;Ann;Oslo\n", "line 2: the row has 3 column"),
        ("1;19,99\n", "set --delimiter"),
        ('1,"Ann\n', "unclosed quote"),
        ("ID,Name\n1,Ann\n", "is a header, not a record; pass --header-line 1"),
    ],
)
def test_first_row_that_contradicts_the_columns_option_raises(text, message):
    assert message in error_message(text, columns=["id", "name"])


# -- unsupported input and invalid options


@pytest.mark.parametrize("magic, message", [(b"\x1f\x8b\x08\0", "gzip -dc"), (b"PK\x03\x04", "save the sheet as CSV")])
def test_gzip_and_zip_input_is_rejected_with_conversion_hint(magic, message):
    assert message in error_message(magic + b"\xff\0\n")


@pytest.mark.parametrize("byte", [b"x", b" "])
def test_oversized_first_line_is_not_rescanned(byte):
    # Rescanning the buffer for each of these 16,000 chunks would process 256 GiB.
    assert "line 1 is longer than 32 MiB" in error_message(byte * (text_decoder.MAX_LINE_LENGTH + 1), chunk_size=2048)


def test_oversized_unterminated_line_raises_error_with_line_number(monkeypatch):
    monkeypatch.setattr(text_decoder, "MAX_LINE_LENGTH", 1000)
    assert "line 1 is longer" in error_message(b"a" * 3000, chunk_size=100)
    assert "line 2 is longer" in error_message(b"a\n" + b"a" * 3000, chunk_size=100)


@pytest.mark.parametrize(
    "settings, message",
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
        ({"columns": ["a", "a"]}, "distinct names"),
        ({"columns": ["a", ""]}, "distinct names"),
        ({"columns": ["a"], "format": "json"}, "--columns requires CSV"),
        ({"columns": ["a"], "restore": True}, "--columns requires CSV"),
    ],
)
def test_invalid_or_conflicting_options_are_rejected(settings, message):
    assert message in error_message("a\n", **settings)


def test_error_messages_escape_control_characters():
    text = "\x1b[2J\u202e"
    messages = [cause for _, cause in read('{"a": 1}\n{%s\n' % text)[3]]
    messages += [
        error_message(PEOPLE_CSV, "people.csv", key=text),
        error_message("%s,%s\n1,2\n" % (text, text), text + ".csv"),
        error_message("%s,%s\n1,2\n" % (text, text), "people.csv", header=1),
    ]
    assert len(messages) == 4
    assert not [each for each in messages if "\x1b" in each or "\u202e" in each]


@pytest.mark.parametrize(
    "name, before, long_line, after",
    [
        ("standard input", "", '{"id": 1, "offset": [%s{}]}' % ("{}," * 100000), '{"id": 2}'),
        ("a.jsonl", '{"id": 2}\n', '{"id": 1, "items": [%s[]]}' % ("[]," * 100000), '{"id": 2}'),
        ("a.csv", "id,name\n2,Ann\n", "ab," * 100000, "2,Bob"),
    ],
    ids=["first JSON line", "later JSON line", "CSV"],
)
def test_line_above_the_record_limit_is_rejected_unparsed(monkeypatch, name, before, long_line, after):
    monkeypatch.setattr(line_formats, "MAX_CLASSIFIED_CHARACTERS", 1000)
    data = "%s%s\n%s\n" % (before, long_line, after)
    tracemalloc.start()
    try:
        _, keys, _, ((number, reason),) = read(data, name, max_record_bytes=2000, key="id")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert set(keys) == {b"2"} and number == before.count("\n") + 1
    assert reason.startswith("a line of %d characters is larger than the limit of 2000 bytes" % len(long_line))
    assert peak < 12 * len(data)


@pytest.mark.parametrize(
    "line, kind",
    [
        ('{"a": [true, -1.5e+3, null, "\\ud83d\\ude00 text"], "b": {"c": false}, "d": "some more text"}', "object"),
        ('[{"a": "first"}, {"a": "second"}, {"a": "third"}, {"a": "fourth"}, {"a": "fifth"}]', "list"),
        ('{"rows": [{"a": "first"}, {"a": "second"}, {"a": "third"}, {"a": "fourth"}, {"a": 5},', "begun"),
        ("[INFO] a log line that is long enough to be cut, and that ends in a bracket [main]", ""),
        ('{"a": "twenty long"} is followed by text that is long enough to be cut, and by {}', ""),
    ],
)
def test_long_first_line_is_classified_wherever_it_is_cut(monkeypatch, line, kind):
    for length in range(20 if kind else 31, len(line) + 1):
        monkeypatch.setattr(line_formats, "MAX_CLASSIFIED_CHARACTERS", length)
        assert line_formats.classify_line(line) == kind
