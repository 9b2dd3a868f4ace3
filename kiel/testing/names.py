"""What tests call APIs and errors, as the numbers that Kafka knows them by."""
import numbers

from kiel.exc import ConfigurationError
from kiel.protocol import errors
from kiel.testing import apis

# Not a Kafka error: the broker closes the connection instead of responding.
DISCONNECT = -195

APIS = {key: request.api for key, request in apis.REQUESTS.items()}
KEYS = dict((name, key) for key, name in APIS.items())
KEYS.update({"list_offsets": 2, "find_coordinator": 10})  # as Kafka calls them
NAMES = dict((row.name, row.code) for row in errors.ROWS)


def api_name(key):
    """kiel's name of the API with that key; "api_77" for one that no client of kiel's speaks."""
    return APIS.get(key, "api_%d" % key)


def api_key(api):
    """The key of `api`: a request class of kiel's, a name such as "produce", or the key itself."""
    api = getattr(api, "key", api)
    if isinstance(api, str) and api in KEYS:
        return KEYS[api]
    if isinstance(api, numbers.Integral) and not isinstance(api, bool) and 0 <= api < 2 ** 15:
        return api
    raise ConfigurationError(
        "unknown API %r; pass a request class, an API key, or one of %s" % (api, ", ".join(sorted(KEYS)))
    )


def error_code(error):
    """The code of `error`: a row of kiel.protocol.errors, a name, or the code itself."""
    error = getattr(error, "code", error)
    if isinstance(error, str):
        if error in NAMES:
            return NAMES[error]
    elif isinstance(error, numbers.Integral) and not isinstance(error, bool):
        if error == DISCONNECT or -1 <= error < 2 ** 15:
            return error
    raise ConfigurationError("unknown Kafka error %r; pass an error code, an error name or DISCONNECT" % (error,))
