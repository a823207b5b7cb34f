"""What work has at hand on this machine, and how an order about it is refused.

Its own file so that whoever builds it and whoever uses it need not know each other.
"""

import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.power.gate import WorkloadGate
from esnode.runtime.clock import monotonic_seconds
from esnode.workloads.adapters import Adapter
from esnode.workloads.decisions import Placer, RoomRules
from esnode.workloads.engine_health import EngineHealth
from esnode.workloads.gpu_contexts import none_left
from esnode.workloads.job import Job
from esnode.workloads.journal import JobJournal
from esnode.workloads.metering import JobMeter


class JobRefused(Exception):
    """An order about a job is not done; one line."""

    def __init__(self, line: str, *, is_unknown: bool = False) -> None:
        super().__init__(line)
        self.is_unknown = is_unknown


async def nothing_to_lay_out(job: Job) -> None:
    """Where no job ever brings anything."""


@dataclass(slots=True, kw_only=True, eq=False)
class WorkMeans:
    """What work has at hand on this machine."""

    journal: JobJournal
    adapter: Adapter
    placer: Placer
    gate: WorkloadGate
    room_rules: RoomRules
    meter: JobMeter
    drain: Callable[[Job], Awaitable[None]]
    unix_clock: Callable[[], float]
    rng: random.Random
    read_boot_id: Callable[[], str]
    lay_out: Callable[[Job], Awaitable[None]] = nothing_to_lay_out
    """Puts what a job brought from another node where it finds it; raises `AdapterFailed`."""
    why_left_on_gpus: Callable[[Collection[str], Collection[int]], Awaitable[str]] = none_left
    """Which of these processes the driver still lists on these GPUs; empty for none."""
    health: EngineHealth = field(default_factory=lambda: EngineHealth(clock=monotonic_seconds))
    tell: Callable[[str, Job, str], None] = lambda kind, job, line: None
    """Told of every turn of a job: a word, the job, a line."""
    power_shortfall: Callable[[], tuple[int, int] | None] = lambda: None
    """The node's demand and its cap in watts, while the rack budget keeps the cap below demand."""
