"""MSK IAM tokens from AWS's signer. Nothing connects."""

import asyncio
import base64
import re

import pytest

import kiel
from kiel import properties, sasl
from tests.support import aws

# Older botocore versions call it.
pytestmark = pytest.mark.filterwarnings("ignore:.*utcnow:DeprecationWarning")

HOST = "b-1.made-up.c2.kafka.eu-west-1.amazonaws.com"
JAAS = "sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required%s;"
OAUTH = "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class="
OAUTH += "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"


@pytest.fixture(autouse=True)
def credentials(monkeypatch, tmp_path):
    aws.use_static_credentials(monkeypatch, tmp_path)


def mechanism_from(tmp_path, text):
    (tmp_path / "client.properties").write_text("security.protocol=SASL_SSL\n" + text)
    return properties.load(tmp_path / "client.properties", brokers=HOST)["sasl"]


def token(mechanism, host):
    async def first_message():
        return await next(mechanism.exchange(host))

    return re.fullmatch(b"n,,\1auth=Bearer (.*)\1\1", asyncio.run(first_message())).group(1)


def signer_and_region(mechanism, host):
    url = base64.urlsafe_b64decode(token(mechanism, host) + b"==").decode()
    return re.search(r"Credential=(\w+)%2F\d+%2F([\w-]+)%2Fkafka-cluster", url).groups()


@pytest.mark.parametrize(
    "text, key", [(JAAS % "", "DEFAULTKEY"), (OAUTH, "DEFAULTKEY"), (JAAS % ' awsProfileName="billing"', "PROFILEKEY")]
)
def test_java_properties_select_the_credentials(tmp_path, text, key):
    assert signer_and_region(mechanism_from(tmp_path, text), HOST) == (key, "eu-west-1")


def test_role_is_passed_to_the_signer(tmp_path, monkeypatch):
    # The real function would contact AWS.
    name = "aws_msk_iam_sasl_signer.MSKAuthTokenProvider.generate_auth_token_from_role_arn"
    monkeypatch.setattr(name, lambda *arguments: ("/".join(arguments), 0))
    mechanism = mechanism_from(tmp_path, JAAS % ' awsRoleArn="role" awsRoleSessionName="session"')
    assert token(mechanism, HOST) == b"eu-west-1/role/session"


def test_explicit_region_overrides_host_name_which_overrides_environment(monkeypatch):
    with pytest.raises(kiel.AuthenticationError, match="set region"):
        token(sasl.MskIam(), "localhost")
    monkeypatch.setenv("AWS_REGION", "us-east-2")
    assert signer_and_region(sasl.MskIam(), "localhost")[1] == "us-east-2"
    assert signer_and_region(sasl.MskIam(), HOST)[1] == "eu-west-1"
    assert signer_and_region(sasl.MskIam("us-west-2"), HOST)[1] == "us-west-2"
