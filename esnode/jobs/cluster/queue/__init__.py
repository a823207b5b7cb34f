"""Decides which node runs a queued job.

`cluster_scheduler` places jobs on the nodes that `node_selection` ranks. `queue_exchange` collects
the peers' queues, and `feasibility` checks whether any node could run a job.
"""
