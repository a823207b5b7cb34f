"""Jobs across nodes. `service` is the entry point; `esnode.workloads` runs the jobs of one node.

A job's life in a cluster:

1. Placed: `_placement/cluster_scheduler` finds a node for a queued job. `_placement/evictions`
   decides when a running job has to leave, for heat, power or a drain.
2. Transferred: `_transfer/outbound` and `_transfer/inbound` hand over the job's ownership token,
   by the protocol in `cluster.rack.migration`. `_transfer/checkpoint_sender` offers the job's
   files, and `checkpoints/` copies them.
3. Recovered: `_recovery/backup_sender` keeps a backup of each job on a peer, and
   `_recovery/recovery` resumes a dead node's jobs.
4. Found: `_queries/` lists jobs and GPUs, and forwards a command to the node that owns the job.

The folders, lowest first: `checkpoints/`, `_transfer/`, `_recovery/`, `_placement/`, `_queries/`.
An import contract keeps this order.
"""
