"""Rare situations that the quick seeds must each reach, like FoundationDB's code probes.

A check proves nothing about code that no seed runs. Declare a situation at module level, in the workload, fault or
check that it belongs to. Observe it from the tests: the product has no probes. There are three ways::

    REVOKED = situations.declare("input was revoked inside a transaction")  # Then call history.reach(REVOKED).

    situations.logged("a member left after a slow poll", "max_poll_interval_ms")

    @situations.observed("a batch was split")
    def _has_split_batch(history): ...

Any change to a client shifts the timing of every seed, so about five quick seeds should reach each situation.
``python -m tests.simulation quick --coverage`` counts them.
"""

# {name: a function that returns whether a finished History shows the situation}
SITUATIONS = {}


def observed(name):
    """Declare a situation that the decorated function finds in a finished History."""

    def register(is_shown):
        if name in SITUATIONS:
            raise ValueError(f"the situation {name!r} is already declared")
        SITUATIONS[name] = is_shown
        return is_shown

    return register


def declare(name):
    """Declare a situation that a workload or a fault reports with ``History.reach()``, and return its name."""
    observed(name)(lambda history: name in history.reported_situations)
    return name


def logged(name, fragment):
    """Declare a situation that is reached when an event, such as a line of kiel's log, contains `fragment`."""
    observed(name)(lambda history: any(fragment in event.text for event in history.events))


def reached(history):
    """Return the names of the situations that a run reached."""
    return {name for name, is_shown in SITUATIONS.items() if is_shown(history)}
