"""Compares esnode's gossip with HashiCorp's serf, as real processes in a network namespace.

`python -m tests.benchmarks.gossip` prints a table; see `--help`. It needs root.

An esnode node is the program `agent`, which only gossips: it has no collectors and no HTTP. serf is
Debian's build. The two fleets take turns, and all processes of a fleet have started before a
measurement begins. Each node has its own address in 127.0.0.0/8. nftables drops packets on the
input hook to simulate loss and dead machines.
"""
