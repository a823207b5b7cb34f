"""A rack's wiring: its breaker, and the phases and PDU banks that its loads are plugged into.

A *circuit* is one phase or one bank. Each circuit with a node is an ordinary power domain, whose
members are the nodes on that circuit. A *load* is a node or a static load, such as a switch.
"""
