"""Reports a change: the state before and after it, and how to undo it.

All of it goes to stderr, because programs parse stdout.
"""

import asyncio
import contextlib
import os
import shlex
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

from kiel import Admin
from kiel.cli import error_rewriting
from kiel.cli.commands import output
from kiel.clients.admin.per_resource_results import successes
from kiel.exc import AdminError, ConfigurationError, DeadlineError, KielError, UncertainError

# The share of the API timeout that a lookup of the current state may add to a command.
LOOKUP_SHARE = 0.2


async def current[T](admin: Admin, what: str, lookup: Awaitable[T]) -> T | None:
    """Return the state before a change, or warn and return None.

    The change proceeds either way: it may need fewer permissions than the lookup, or repair what the lookup fails on.
    """
    try:
        return await asyncio.wait_for(lookup, LOOKUP_SHARE * admin.api_timeout_ms / 1000)
    except TimeoutError:
        reason = "the lookup timed out"
    except ConfigurationError:
        raise
    except KielError as error:
        reason = error_rewriting.with_flags(str(error))
    output.warn("cannot show %s before this change: %s" % (what, reason))
    return None


def show(subject: str, before: object, after: object) -> None:
    output.note("%s: %s" % (subject, "%s (unchanged)" % before if before == after else "%s -> %s" % (before, after)))


def show_irreversible(reason: str) -> None:
    output.note("This cannot be undone: %s." % reason)


def show_undo(command: str, arguments: Sequence[str], options: Sequence[str] = ()) -> None:
    show_command("To undo", command, arguments, options)


def show_command(purpose: str, command: str, arguments: Sequence[str], options: Sequence[str] = ()) -> None:
    """Print a command for the user to paste into a shell. An option with a value has the form --name=value."""
    has_dash = any(each.startswith("-") for each in arguments)
    words = [*options, "--", *arguments] if has_dash else [*arguments, *options]
    line = " ".join(["kiel", command, *map(_quoted, words)])
    output.note("%s, run with the same connection options: %s" % (purpose, line))


def _quoted(word: str) -> str:
    """Quote a word for a shell. Control characters must not reach the terminal, so they need $'...' escapes."""
    if output.plain(word) == word:
        return shlex.quote(word)
    return "$'%s'" % "".join(
        chr(byte) if 32 <= byte < 127 and byte not in b"'\\" else "\\x%02x" % byte for byte in os.fsencode(word)
    )


def reported(report: Callable[[], None]) -> contextlib.AbstractContextManager[None]:
    """Call `report` after one Admin call, unless Kafka rejected all of it.

    A rejected value is not shown, because it may be a misplaced secret.
    """
    return reported_each([None], lambda _: report())


@contextlib.contextmanager
def reported_each[T](
    resources: Iterable[T], report: Callable[[list[T]], None], is_retried: bool = False
) -> Iterator[None]:
    """Call `report` after one Admin call with the resources that it may have changed, if there are any.

    That includes Ctrl-C and an uncertain result. `is_retried` is for an idempotent change, which Admin repeats until it
    times out. A resource without its own result counts as changed if any other does.
    """
    changed = []
    try:
        yield
        changed = list(resources)
    except AdminError as error:
        uncertain = (UncertainError, DeadlineError) if is_retried else (UncertainError,)
        applied = {key for key, each in error.results.items() if isinstance(each, uncertain)}
        applied.update(successes(error.results))
        changed = [each for each in resources if each in applied or applied and each not in error.results]
        raise
    except asyncio.CancelledError:
        changed = list(resources)
        raise
    finally:
        if changed:
            report(changed)
