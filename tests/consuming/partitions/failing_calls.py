"""Makes a library function fail once."""

import threading


def fail_once(monkeypatch, owner, name, error, after=0):
    """Raise `error` from ``owner.name`` after `after` calls. Return a list that is empty until then.

    Calls from other threads, such as the embedded cluster's, are not affected.
    """
    original = getattr(owner, name)
    thread = threading.current_thread()
    calls = []
    raised = []

    def call(*arguments, **options):
        if threading.current_thread() is thread:
            calls.append(None)
            if len(calls) == after + 1:
                raised.append(error)
                raise error
        return original(*arguments, **options)

    monkeypatch.setattr(owner, name, call)
    return raised
