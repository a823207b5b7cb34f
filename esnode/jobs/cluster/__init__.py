"""Jobs across nodes: the shared queue, evacuation and recovery. `service` is the entry point.

A job's life in a cluster:

1. Placed: `queue/` finds a node for a queued job.
2. Moved: `evacuation/` decides when a running job has to leave, for heat, power or a drain.
   `esnode.jobs.migration` transfers the job.
3. Recovered: `recovery/` keeps a backup of each job on a peer, and resumes a dead node's jobs.
4. Found: `queries/` lists jobs and GPUs, and forwards a command to the node that owns the job.
"""
