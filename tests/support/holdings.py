"""How much a client holds: the sizes of all that it keeps things in."""

import collections

CONTAINERS = (dict, list, set, frozenset, collections.deque)


def holdings(thing, without=()):
    """{where: how many items} of the containers that an object of kiel's has, and those that it leads to.

    What one container holds several of counts together, as "Fetcher.readers[]" does. Nothing counts that these lead to
    alone which it is to do `without`.
    """
    found = collections.Counter()
    seen = {id(each) for each in without}
    left = [(type(thing).__name__, thing)]
    while left:
        where, each = left.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, CONTAINERS):
            found[where] += len(each)
            inner = list(each.items()) if isinstance(each, dict) else [(None, item) for item in each]
            left.extend((where + "[]", item) for pair in inner for item in pair)
        elif type(each).__module__.startswith("kiel."):
            name = type(each).__name__
            left.extend(("%s.%s" % (name, attribute), value) for attribute, value in sorted(_attributes(each).items()))
    return found


def _attributes(thing):
    names = [name for kind in type(thing).__mro__ for name in getattr(kind, "__slots__", ())]
    found = {name: getattr(thing, name) for name in names if hasattr(thing, name)}
    found.update(getattr(thing, "__dict__", {}))
    return found
