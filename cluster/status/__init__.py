"""What nodes and racks gossip about themselves, and its encoding. No I/O.

`model` and `conditions` are a node's state, which `wire` and `condition_wire` encode. `summary`,
`summary_pace`, `all_clear` and `report` describe a whole rack.
"""
