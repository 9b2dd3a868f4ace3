"""Recognizes invalid orders."""

import unicodedata

import kiel

MAX_LENGTH = 1000
# Unicode calls these letters and symbols, but they are invisible.
FILLERS = "\u115f\u1160\u2800\u3164\uffa0"


def check(orders):
    """Raise Reject, which makes kiel find the order and write its dead letter."""
    if not all(is_valid(each) for each in orders):
        raise kiel.Reject("the order has no valid id and item")


def is_valid(order):
    if not isinstance(order, dict):
        return False
    return is_text(order.get("id")) and is_text(order.get("item"))


def is_text(value):
    if not isinstance(value, str) or len(value) > MAX_LENGTH:
        return False
    if is_blank(value):
        return False
    # JSON can hold half of an emoji, which UTF-8 cannot.
    return value.encode("utf-8", "replace").decode("utf-8") == value


def is_blank(text):
    """Whether the text has no visible letter, number, punctuation or symbol."""
    categories = (unicodedata.category(each) for each in text if each not in FILLERS)
    return not any(each.startswith(("L", "N", "P", "S")) for each in categories)
