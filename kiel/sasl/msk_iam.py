"""Amazon MSK's IAM access control: OAUTHBEARER with tokens from AWS's signer."""

import os
import re
from collections.abc import Awaitable, Generator
from typing import Any

from tornado import ioloop

from kiel import libraries, settings
from kiel.exc import AuthenticationError, ConfigurationError
from kiel.sasl.oauth import OAuthBearer

_REGION_IN_HOST = re.compile(r"\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com(?:\.cn)?\.?\Z")


class MskIam(OAuthBearer):
    """IAM authentication for Amazon MSK. Requires the package ``aws-msk-iam-sasl-signer-python``.

    By default it uses AWS's credential chain. The signer runs in a thread, because it may fetch credentials.

    :param region: the cluster's region; by default from the broker's host name, AWS_REGION or AWS_DEFAULT_REGION
    :param profile: an AWS profile to take the credentials from
    :param role_arn: a role to assume, instead of `profile`
    :param session_name: the session name for `role_arn`
    """

    def __init__(
        self,
        region: str | None = None,
        profile: str | None = None,
        role_arn: str | None = None,
        session_name: str = "kiel",
    ) -> None:
        super().__init__(self._sign)  # type: ignore[arg-type]  # _request_token passes the region
        if profile is not None and role_arn is not None:
            raise ConfigurationError("cannot combine an AWS profile with a role; set role_arn in the profile instead")
        self.region = None if region is None else settings.text("region", region)
        self.profile = None if profile is None else settings.text("profile", profile)
        self.role_arn = None if role_arn is None else settings.text("role_arn", role_arn)
        self.session_name = settings.text("session_name", session_name)
        with libraries.required("aws-msk-iam-sasl-signer-python"):
            from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
        self._signer = MSKAuthTokenProvider

    def exchange(self, host: str) -> Generator[Any, Any]:
        if not self._region_of(host):
            raise AuthenticationError(host, "the host name contains no AWS region; set region or AWS_REGION")
        return super().exchange(host)

    def _region_of(self, host: str) -> str | None:
        match = _REGION_IN_HOST.search(host.lower())
        default = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
        return self.region or (match.group(1) if match else default)

    def _request_token(self, host: str) -> Awaitable[str]:
        return ioloop.IOLoop.current().run_in_executor(None, self._sign, self._region_of(host))

    def _sign(self, region: str | None) -> str:
        if self.role_arn is not None:
            return self._signer.generate_auth_token_from_role_arn(region, self.role_arn, self.session_name)[0]
        if self.profile is not None:
            return self._signer.generate_auth_token_from_profile(region, self.profile)[0]
        return self._signer.generate_auth_token(region)[0]
