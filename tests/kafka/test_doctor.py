"""What the doctor says of real Kafkas: which they are, and that every way in works."""
from kiel.cli import options
from tests.support import secured
from tests.support.consulting import doctor
from tests.support.loop import on_loop


@on_loop(timeout=60)
def test_every_listener_and_mechanism(secured_kafka, monkeypatch):
    security = secured_kafka.security
    trusting = ["--ca", security.authority.path]
    ways = [("SSL", trusting), ("MUTUAL", trusting + ["--cert", security.authority.issue(secured.USER)])]
    for name in security.mechanisms:
        chosen = ["--sasl-mechanism", name, "--username", secured.USER]
        ways += [("SASL_PLAINTEXT", chosen), ("SASL_SSL", trusting + chosen)]
    for listener, arguments in ways:
        if listener not in security.listeners:
            continue
        is_token = "OAUTHBEARER" in arguments
        monkeypatch.setenv(options.PASSWORD, secured.token(secured.USER) if is_token else secured.PASSWORD)
        document, text = yield doctor(security.brokers(listener), *arguments)
        assert document["ok"], text
        finding, = document["brokers"]
        assert security.version.startswith(finding["kafka"])


@on_loop(timeout=60)
def test_a_listener_that_wants_sasl(secured_kafka):
    document, text = yield doctor(secured_kafka.security.brokers("SASL_PLAINTEXT"))
    assert not document["ok"]
    assert "requires SASL: only " in text and "SCRAM-SHA-512" in text
