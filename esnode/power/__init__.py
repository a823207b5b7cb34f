"""Enforces this node's share of its rack's power budget.

`controller` manages the lifecycle. `governor` connects the protocol core (`cluster.rack.power`) to
the network, `ledger_store` and `cap_writer`.
"""
