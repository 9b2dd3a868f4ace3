from collections.abc import Awaitable, Callable, Generator
from typing import Literal

from kiel.sasl.token_provider import TokenProvider as TokenProvider
from kiel.sasl.token_sources import TokenError as TokenError

class Mechanism:
    name: str | None
    otherwise: Mechanism | None
    def exchange(self, host: str) -> Generator[bytes | Awaitable[bytes], bytes, None]: ...
    def may_pass(self, reason: str) -> bool: ...

class Plain(Mechanism):
    def __init__(self, username: str, password: str) -> None: ...

class Scram(Mechanism):
    def __init__(
        self, username: str, password: str, mechanism: Literal["SCRAM-SHA-256", "SCRAM-SHA-512"] = "SCRAM-SHA-256"
    ) -> None: ...

class OAuthBearer(Mechanism):
    def __init__(
        self, token_provider: Callable[[], str | Awaitable[str]], extensions: dict[str, str] | None = None
    ) -> None: ...

class GSSAPI(Mechanism):
    def __init__(self, service: str = "kafka", principal: str | None = None, keytab: str | None = None) -> None: ...

class MskIam(OAuthBearer):
    def __init__(
        self,
        region: str | None = None,
        profile: str | None = None,
        role_arn: str | None = None,
        session_name: str = "kiel",
    ) -> None: ...
