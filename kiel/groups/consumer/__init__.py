"""Membership in groups whose coordinator assigns the partitions (KIP-848 and KIP-932)."""
