"""Moves one job between two nodes. `esnode.jobs.cluster` decides when, and to which node.

`outbound` and `inbound` hand over the job's ownership token, by the protocol in
`cluster.migration`. `checkpoint_sender` offers the job's files, and `checkpoints/` copies them.
"""
