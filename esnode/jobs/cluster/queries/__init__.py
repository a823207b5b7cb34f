"""Answers questions about the jobs of the whole cluster.

`listing` serves `esnode jobs`, and `gpu_listing` serves `esnode gpus`. `locating` and `tracing`
find the node that owns a job, and `forwarding` sends a command there.
"""
