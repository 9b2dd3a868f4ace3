"""Groups that ZooKeeper keeps: who the members are, what they share, who owns which partition.

A group has these znodes under ``/kiel/groups/GROUP``:

- ``/members/NAME`` is ephemeral. It holds JSON with a unique ``id`` and the subscribed ``topics``. If that is null (all
  topics), ``reading`` lists the topics in use (true for all). ``cluster_id`` is the id of the member's Kafka cluster,
  if it has one.
- ``/partitions`` is a JSON list of ``"topic:number"``. Members add new partitions and remove deleted topics.
- ``/owners/TOPIC/N`` is ephemeral, and holds the name of the owner of partition N. The leader removes deleted topics.
- ``/assignment`` is ephemeral. It holds JSON with the ``leader``, a digest of its ``inputs``, and the ``assignees``.
  ``assignees`` has an entry for each item of the sorted partition list: an index into the sorted member names, or null
  if no member subscribes to the topic.
- ``/paused`` is persistent and empty, and exists during a pause. ``group_pause.py`` describes its children, and the
  field ``paused`` in a member's znode.
- ``/saved-offsets`` has a child ``TOPIC:N`` per saved commit: JSON with its ``offset``, ``leader_epoch``, ``metadata``
  and ``custom_metadata``.

After a fork, ``connect()`` puts the child's process id in ``name``, so each child is a separate member. A member warns
if another with an overlapping subscription publishes a different cluster id, and keeps its assignment.
"""
lazy from kiel.zookeeper.allocator import PartitionAllocator
lazy from kiel.zookeeper.consistent_hash_allocator import steady_allocator
lazy from kiel.zookeeper.shares import naive_allocator

__all__ = ["PartitionAllocator", "naive_allocator", "steady_allocator"]
