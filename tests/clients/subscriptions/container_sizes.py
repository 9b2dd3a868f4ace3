"""Measures the containers that a client references, for tests of memory leaks."""

import collections

CONTAINERS = (dict, list, set, frozenset, collections.deque)


def container_sizes(root, excluded=()):
    """Return {attribute path: item count} for all containers that are reachable from a kiel object.

    Containers inside another container are summed under one path, such as "Fetcher.readers[]". The search does not
    enter the objects in `excluded`.
    """
    result = collections.Counter()
    seen = {id(each) for each in excluded}
    stack = [(type(root).__name__, root)]
    while stack:
        path, each = stack.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, CONTAINERS):
            result[path] += len(each)
            inner = list(each.items()) if isinstance(each, dict) else [(None, item) for item in each]
            stack.extend((path + "[]", item) for pair in inner for item in pair)
        elif type(each).__module__.startswith("kiel."):
            name = type(each).__name__
            stack.extend(("%s.%s" % (name, attribute), value) for attribute, value in sorted(_attributes(each).items()))
    return result


def _attributes(instance):
    names = [name for cls in type(instance).__mro__ for name in getattr(cls, "__slots__", ())]
    result = {name: getattr(instance, name) for name in names if hasattr(instance, name)}
    result.update(getattr(instance, "__dict__", {}))
    return result
