"""How kiel proves to brokers who it is: one small module a SASL mechanism."""
from kiel.sasl.mechanism import Mechanism
lazy from kiel.sasl.gssapi import GSSAPI
lazy from kiel.sasl.msk_iam import MskIam
lazy from kiel.sasl.oauth import OAuthBearer
lazy from kiel.sasl.plain import Plain
lazy from kiel.sasl.scram import Scram
lazy from kiel.sasl.token_provider import TokenProvider
lazy from kiel.sasl.token_sources import TokenError

__all__ = ["GSSAPI", "Mechanism", "MskIam", "OAuthBearer", "Plain", "Scram", "TokenError", "TokenProvider"]
