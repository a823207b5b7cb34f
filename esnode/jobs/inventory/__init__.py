"""Which workloads hold this node's GPUs, and what they have used.

- `workloads` joins the job journal, `scheduler_jobs`, allocations and GPU processes into one list.
- `current` keeps that list for each tick. Placement, drains, policies and all views read it there.
- `holders` names a workload, and the evidence that it holds a GPU.
- `metering` and `usage_store` count the usage of esnode jobs, and `external` that of the others.
- `gpu_contexts` asks the driver whether an ended job has left its GPUs.
"""
