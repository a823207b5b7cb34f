"""Places queued jobs on this node's GPUs.

`machine` builds the inputs from telemetry and the journal. `local_scheduler` applies the rules of
`esnode.jobs.placement.rules` to them, and returns `decisions`: starts, and stops from `preemption`.
"""
