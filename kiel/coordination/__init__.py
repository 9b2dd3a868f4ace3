"""A consumer's side of a consumer group.

The modules here serve every kind of group: the subscription, the ownership of partitions and their revocation.
``group_context.py`` connects them with the packages, each of which says in its docstring what it owns.
"""
