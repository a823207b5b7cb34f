"""Where events come in and are kept: the kernel's log, the drivers' own reports, the state folder.

`kernel_log` and `device_events` are the two sources, each with a thread of its own that may hang
alone; `memory` and `flight_files` are the disk; `watch` is what the agent runs and asks.
"""

from esnode.telemetry.event_watch.watch import AmbiguousGpu, EventWatch

__all__ = ["AmbiguousGpu", "EventWatch"]
