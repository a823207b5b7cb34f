"""The node's records of its rack: ledgers on disk, and the peers' reports and meters."""
