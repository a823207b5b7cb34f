"""Moves one job between two nodes. `esnode._cluster_jobs` decides when, and to which node.

`_transfer/outbound` and `_transfer/inbound` hand over the job's ownership token, by the protocol in
`cluster.rack.migration`. `_transfer/checkpoint_sender` offers the job's files, and `checkpoints/`
copies them.
"""
