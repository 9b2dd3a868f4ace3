"""How kiel proves to brokers who it is: one small module a SASL mechanism."""
from kiel.sasl.gssapi import GSSAPI
from kiel.sasl.mechanism import Mechanism
from kiel.sasl.msk_iam import MskIam
from kiel.sasl.oauth import OAuthBearer
from kiel.sasl.plain import Plain
from kiel.sasl.scram import Scram
from kiel.sasl.token_provider import TokenProvider
from kiel.sasl.token_sources import TokenError

__all__ = ["GSSAPI", "Mechanism", "MskIam", "OAuthBearer", "Plain", "Scram", "TokenError", "TokenProvider"]
