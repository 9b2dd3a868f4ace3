"""Groups whose members share out partitions themselves: the machine that a member is."""
