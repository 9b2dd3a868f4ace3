"""Checks an installed wheel: both extensions load, and the README's first program runs with every codec."""

import contextlib
import io
import pathlib
import re

from kiel.protocol import compiled_codec, records

README = pathlib.Path(__file__).resolve().parent.parent / "README.md"
PRODUCER = "kiel.Producer(brokers)"


def main() -> None:
    assert records.implementation == "compiled", "the record extension is missing"
    assert compiled_codec.compiled is not None, "the struct extension is missing"
    program = re.findall(r"```python\n(.*?)```", README.read_text(encoding="utf-8"), re.DOTALL)[0]
    assert PRODUCER in program, "the README's first program has changed"
    for codec in "gzip", "snappy", "lz4", "zstd":
        with contextlib.redirect_stdout(io.StringIO()) as output:
            exec(program.replace(PRODUCER, f"kiel.Producer(brokers, compression={codec!r})"), {})
        assert sorted(output.getvalue().splitlines()) == [str({"number": number}) for number in range(3)], codec
        print(f"{codec}: ok")


if __name__ == "__main__":
    main()
