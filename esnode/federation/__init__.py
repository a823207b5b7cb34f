"""The agent's cluster membership, and its view of other nodes and racks."""
