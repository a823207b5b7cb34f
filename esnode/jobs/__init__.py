"""Queues, runs, saves, moves and recovers jobs.

A job's life on one node:

1. Submitted: `manager` accepts a spec (`model/spec_parser`) and persists it (`model/journal`).
2. Placed: `placement/local_scheduler` chooses its GPUs, or jobs to preempt, by the rules in
   `placement/rules/`. `inventory/` says which workloads already hold a GPU.
3. Started: `process/runner` runs one attempt. `process/local` starts a `supervisor/` for it,
   which outlives the agent; a restarted agent adopts it. `process/containers` covers `docker run`,
   and `project/` gives the job its code and configuration as they were submitted.
4. Checkpointed and stopped: `stopping` records the request, `process/checkpointing` asks the
   program to save, and the supervisor sends the stop signals. `hook/` saves and resumes a training
   that has no such code of its own.
5. Ended or requeued: `process/leftovers` confirms that no process remains, and `model/outcome`
   decides what follows.

Between nodes, `cluster/` decides where a job runs and recovers the jobs of a dead node, and
`migration/` moves one job.
"""
