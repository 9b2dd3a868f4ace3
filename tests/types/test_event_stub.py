"""The type stub of the membership events matches the module."""

import runpy

from kiel.groups import events


def layouts(namespace):
    """Return {event name: (fields, defaults)}."""
    kinds = {name: kind for name, kind in namespace.items() if isinstance(kind, type) and hasattr(kind, "_fields")}
    return {name: (kind._fields, kind.__new__.__defaults__ or ()) for name, kind in kinds.items()}


def test_stub_declares_every_event_with_its_fields_and_defaults():
    declared = layouts(runpy.run_path(events.__file__ + "i"))
    assert "Failed" in declared
    assert declared == layouts(vars(events))
