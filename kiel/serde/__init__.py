"""Serializers and deserializers of keys and values: the JSON default, their arguments, and the calls to them."""
