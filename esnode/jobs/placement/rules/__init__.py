"""I/O-free scheduling rules, shared by the agent, simulations and benchmarks.

`decide` runs one pass: `queueing` orders jobs, `filters` finds feasible nodes, `packing` picks
GPUs, `scoring` picks a node, and `preemption` picks victims. `legacy_devices` serves the legacy API
only.
"""
