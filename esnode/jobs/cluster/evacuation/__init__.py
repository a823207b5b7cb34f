"""Decides when a running job has to leave its node.

`evictions` decides on automatic migrations, `evacuation` carries them out, and `drain_plan`
previews a drain. `local_restarts` moves a job to other GPUs of this node if no peer can take it.
"""
