"""The secrets that the tests have, and a search for them in what kiel tells."""
import base64
import collections
import gc
import traceback

PASSWORD = "open-sesame"
WRONG_PASSWORD = "close-barley"
# With this begin the tokens for Kafka that nobody has signed.
TOKEN_HEADER = base64.b64encode(b'{"alg":"none"}').rstrip(b"=").decode()
# (RFC 7677 has an example with that last one.)
SECRETS = (PASSWORD, WRONG_PASSWORD, TOKEN_HEADER, "PRIVATE KEY", "pencil")

CONTAINERS = (dict, list, tuple, set, collections.deque)


def found_in(*texts):
    """Which secrets are in any of these texts."""
    return [secret for secret in SECRETS for text in texts if secret in text]


def told_by(error):
    """The texts and reprs of an error and of those that it comes from, and the locals of where they were raised.

    Some tools log these with each error.
    """
    told, seen, waiting = [], set(), [error]
    while waiting:
        each = waiting.pop()
        if isinstance(each, BaseException) and id(each) not in seen:
            seen.add(id(each))
            told += [str(each), repr(each)]
            trace = traceback.TracebackException.from_exception(each, capture_locals=True)
            told += [str(frame.locals) for frame in trace.stack]
            waiting += [getattr(each, name, None) for name in ("cause", "__cause__", "__context__")]
    return told


def kept_by(thing):
    """`thing` and every object of kiel's that it has, however deep."""
    seen, waiting = set(), [thing]
    while waiting:
        each = waiting.pop()
        is_of_kiel = type(each).__module__.startswith("kiel.")
        if id(each) not in seen and (is_of_kiel or isinstance(each, CONTAINERS)):
            seen.add(id(each))
            waiting += gc.get_referents(each)
            if is_of_kiel:
                yield each
