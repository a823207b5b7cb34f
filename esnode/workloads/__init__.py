"""The jobs of one node, from submission to exit. `esnode.migration` moves them between nodes.

A job's life:

1. Submitted: `manager` accepts a spec (`_model/spec_parser`) and persists it (`_model/journal`).
2. Placed: `_placement/local_scheduler` chooses its GPUs, or jobs to preempt, by the rules in
   `scheduler/`. `_inventory/` says which workloads already hold a GPU.
3. Started: `_process/runner` runs one attempt. `_process/local` starts a `supervisor/` for it,
   which outlives the agent; a restarted agent adopts it. `_process/containers` covers `docker run`.
4. Checkpointed and stopped: `stopping` records the request, `_process/checkpointing` asks the
   program to save, and the supervisor sends the stop signals.
5. Ended or requeued: `_process/leftovers` confirms that no process remains, and `_model/outcome`
   decides what follows.

The folders, lowest first: `_model/`, `_inventory/`, `scheduler/` and `supervisor/`, `_process/`,
`_placement/`. An import contract keeps this order.
"""
