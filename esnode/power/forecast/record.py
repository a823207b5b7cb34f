"""The series of the demand record. The names are stored; the first four are also metrics."""

import zlib

DRAW = "esnode_gpu_power_watts"
LIMIT = "esnode_gpu_power_limit_watts"
THROTTLE = "esnode_gpu_clocks_event_reason"
NODE_DRAW = "esnode_node_power_watts"
NODE_ESTIMATE = "esnode_node_power_estimated_watts"
"""Replaces `NODE_DRAW` while the node has no meter."""
NODE_CAP = "esnode_node_confirmed_cap_watts"
"""The cap that the node reports to its rack, for the web view."""
JOB = "esnode_gpu_job_checksum"
"""The `job_checksum`. A label would add a series for every job."""
BUDGET = "esnode_rack_power_bound_watts"
"""The rack's budget, or a lower temporary limit."""
RACK_DRAW = "esnode_rack_verdict_draw_watts"
RACK_CAPS = "esnode_rack_verdict_caps_watts"
RACK_PEAK = "esnode_rack_verdict_peak_watts"
"""The figures of the rack's verdict, for the web view. A partial draw is not recorded."""
RACK_ESTIMATED = "esnode_rack_verdict_draw_estimated"
"""Recorded, with the value 1, if part of `RACK_DRAW` was estimated."""
OBSERVING = "esnode_power_observing"
"""1 in shadow mode, otherwise 0. Every tick has it."""


def job_checksum(node: str, kind: str, job_id: str, pod: str) -> int | None:
    """Identify a job within the rack. None for a systemd unit, whose GPUs may be unrelated."""
    key = job_id if kind in ("slurm", "hpc") else f"{node}/{kind}/{job_id}/{pod}"
    return None if kind == "systemd" or not key else zlib.crc32(key.encode(errors="replace"))
