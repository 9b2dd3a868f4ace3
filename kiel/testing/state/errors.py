"""The error codes that the fake broker returns, and the errors that tests inject."""

from collections.abc import Callable, Container
from typing import Any

from kiel.protocol import errors


class _ErrorCodes:
    """Has an attribute for each name in Kafka's error table."""

    def __getattr__(self, name: str) -> int:
        try:
            return errors.named(name).code
        except KeyError:
            raise AttributeError(name)


codes = _ErrorCodes()


class ApiError(Exception):
    """Rejects an operation with an error code and a message for the client."""

    def __init__(self, code: int, message: str | None = None) -> None:
        super().__init__(message or errors.lookup(code).text)
        self.code = code
        self.message = message


def attempt(code: int, operation: Callable[..., Any], *args: Any) -> dict[str, Any]:
    """Run `operation` unless `code` is already an error. Return its response fields, or those of the error."""
    if code:
        return {"error_code": code, "error_message": None}
    try:
        return dict(operation(*args) or {}, error_code=0, error_message=None)
    except ApiError as error:
        return {"error_code": error.code, "error_message": error.message}


class InjectedError:
    """Fails a request with `code`. `about` limits the failure to some topics or (topic, partition) pairs."""

    def __init__(self, code: int, about: Container[object] | None = None) -> None:
        self.code = code
        self.about = about

    @property
    def request_code(self) -> int:
        """The code if the whole request fails, otherwise 0."""
        return self.code if self.about is None else 0

    def code_for(self, topic: str | None, partition: int | None = None) -> int:
        applies = self.about is None or topic in self.about or (topic, partition) in self.about
        return self.code if applies else 0


NO_ERROR = InjectedError(0)
