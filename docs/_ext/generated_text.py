"""The base of the directives that generate reStructuredText from kiel's code."""

from collections.abc import Iterable, Iterator, Sequence

from docutils import nodes
from docutils.parsers.rst import Directive
from docutils.statemachine import StringList


class GeneratedText(Directive):
    """Parses what ``lines()`` returns in place of the directive."""

    def lines(self) -> Iterable[str]:
        raise NotImplementedError

    def run(self) -> list[nodes.Node]:
        parent = nodes.container()
        self.state.nested_parse(StringList(list(self.lines())), self.content_offset, parent)
        return list(parent.children)


def list_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """On a phone, manual.css shows the third column of a "name-list" table below the other two."""
    yield from (".. list-table::", "   :header-rows: 1")
    if len(header) == 3:
        yield "   :class: name-list"
    yield ""
    for row in [header, *rows]:
        yield from ("   %s - %s" % (" " if index else "*", cell) for index, cell in enumerate(row))
    yield ""
