"""Abbreviations of the options in released_options.txt (those of commit 7f657d3) keep their meaning."""

import functools
import pathlib

from kiel import cli


def test_new_options_make_no_released_abbreviation_ambiguous():
    root = cli.parser()
    for line in pathlib.Path(__file__).with_name("released_options.txt").read_text().splitlines():
        command, options = (part.split() for part in line.split(":"))
        parser = functools.reduce(lambda parent, name: parent.subcommands[name], command, root)
        for prefix in {option[:length] for option in options for length in range(3, len(option))}:
            released = [option for option in options if option.startswith(prefix)]
            if len(released) == 1:
                assert [match[1] for match in parser._get_option_tuples(prefix)] == released, (command, prefix)


def test_abbreviation_selects_the_older_option():
    assert cli.parser().parse_args(["produce", "events", "--part", "2"]).partition == 2
