"""Changes to the members and keys of a cluster, and the recovery of a dead node."""
