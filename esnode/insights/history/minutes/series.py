"""The names of the minute history's series. They are stored, so they must not change."""

from esnode.power.forecast import record

NODE_DRAW = record.NODE_DRAW
NODE_ESTIMATE = record.NODE_ESTIMATE
NODE_CAP = record.NODE_CAP
GPU_DRAW = record.DRAW
GPU_UTILIZATION = "esnode_gpu_utilization_ratio"
GPU_MEMORY = "esnode_gpu_memory_used_bytes"
GPU_TEMPERATURE = "esnode_gpu_temperature_celsius"
HOST_CPU = "esnode_host_cpu_used_ratio"
HOST_MEMORY = "esnode_host_memory_used_ratio"
HOST_DISK = "esnode_host_fullest_disk_ratio"

# The series of a power domain have the label `domain`.
MINUTE_DRAW = "esnode_domain_minute_draw_watts"
"""The mean draw of the 60 s that came closest to their bound, of those that end in this minute."""
PARTIAL_DRAW = "esnode_domain_minute_partial_draw_watts"
"""Replaces `MINUTE_DRAW` if some node's draw was unknown, so that the figure is a lower bound."""
MAXIMUM_DRAW = "esnode_domain_minute_maximum_draw_watts"
"""The highest mean of any 60 s. Recorded only if it is higher, which needs a change of bound."""
BOUND = "esnode_domain_bound_watts"
"""The budget or temporary limit of the 60 s of `MINUTE_DRAW`; the highest if it changed."""
NO_BOUND = "esnode_domain_without_bound"
"""Replaces `BOUND`, with the value 1, if no budget applied for part of those 60 s."""
ESTIMATED = "esnode_domain_minute_draw_estimated"
"""Recorded, with the value 1, if part of that draw was estimated."""
HIGHEST_DRAW = "esnode_domain_highest_draw_watts"
"""The highest single reading. Recorded only under a peak, as is the next."""
PEAK = "esnode_domain_peak_watts"
