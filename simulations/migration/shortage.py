"""Compares capping alone with migration from a power-constrained rack to an unconstrained one.

Uses the real eviction (`decide`), placement (`rank`) and cost (`why_not_worth`) policies. A job
makes no progress while migrating. The freed watts are exact here, where an agent forecasts them.
"""

from collections.abc import Sequence
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.policy import MigrationCandidate, NodeConditions, decide, why_not_worth
from esnode.jobs.cluster.evacuation.speeds import speed_there
from esnode.jobs.cluster.queue.node_selection import rank
from esnode.jobs.placement.rules.curves import CURVES
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity, PowerCapacity, RunningJob
from esnode.jobs.placement.rules.request import ResourceRequest

MODEL = "NVIDIA H100 80GB HBM3"
LOWEST_WATTS = 200.0
HIGHEST_WATTS = 700.0
IDLE_WATTS = 70.0
CHASSIS_WATTS = 1200.0
GPUS = 8
NODES = 4
"""Nodes per rack."""
LOAD = "compute"
STEP_SECONDS = 2.0
LASTS_SECONDS = 600.0
MOVE_SECONDS = 30.0
"""Time to checkpoint, stop, transfer and restart a job."""
MEMORY_BYTES = 80 * 1024**3


@dataclass(slots=True, kw_only=True)
class Job:
    """A two-GPU job."""

    name: str
    at: int
    gpus: tuple[int, ...]
    done: float = 0.0
    back_at_seconds: float = 0.0
    """When the current migration finishes."""
    moved_at: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """Throughput relative to an uncapped run."""

    short_ratio: float
    capping_ratio: float
    moving_ratio: float
    moves: int


@dataclass(slots=True, eq=False)
class Racks:
    """Two racks; the first has a budget below its demand."""

    short_ratio: float
    jobs: list[Job] = field(default_factory=list)
    moves_at: dict[int, list[float]] = field(default_factory=dict)
    now: float = 0.0

    def __post_init__(self) -> None:
        for at in range(2 * NODES):
            for pair in range(4 if at < NODES else 1):  # the second rack has room
                gpus = (2 * pair, 2 * pair + 1)
                self.jobs.append(Job(name=f"job{len(self.jobs):02}", at=at, gpus=gpus))

    def play(self, *, is_moving: bool) -> float:
        """Run the simulation and return the total work done."""
        while self.now < LASTS_SECONDS:
            if is_moving:
                for at in range(NODES):
                    self._decide(at)
            for job in self.jobs:
                if job.back_at_seconds <= self.now:
                    job.done += self.speed(job) * STEP_SECONDS
            self.now += STEP_SECONDS
        return sum(job.done for job in self.jobs)

    def speed(self, job: Job) -> float:
        """Return the job's throughput in uncapped H100 equivalents."""
        power = self.gpu_watts(job.at) / HIGHEST_WATTS
        return CURVES[LOAD].work_ratio(power) * len(job.gpus)

    def freed_speed(self, job: Job) -> float:
        """Return what the first rack's other jobs gain if this one leaves it."""
        others = sum(
            len(other.gpus) for other in self.jobs if other.at < NODES and other is not job
        )
        before, after = (
            CURVES[LOAD].work_ratio(self.gpu_watts(job.at, leaving) / HIGHEST_WATTS)
            for leaving in (0, len(job.gpus))
        )
        return others * (after - before)

    def gpu_watts(self, at: int, leaving_count: int = 0) -> float:
        """Return the limit per busy GPU, dividing the rack's budget evenly."""
        if at >= NODES:
            return HIGHEST_WATTS
        busy = sum(len(job.gpus) for job in self.jobs if job.at < NODES) - leaving_count
        fixed = NODES * CHASSIS_WATTS + (NODES * GPUS - busy) * IDLE_WATTS
        budget = (1 - self.short_ratio) * NODES * (CHASSIS_WATTS + GPUS * HIGHEST_WATTS)
        return max(LOWEST_WATTS, min(HIGHEST_WATTS, (budget - fixed) / max(1, busy)))

    def _decide(self, at: int) -> None:
        own = [job for job in self.jobs if job.at == at]
        if self.gpu_watts(at) >= HIGHEST_WATTS or any(
            job.back_at_seconds > self.now for job in own
        ):
            return
        candidates = {
            job.name: MigrationCandidate(
                job=job.name,
                gpus=tuple(map(str, job.gpus)),
                moved_at_seconds=job.moved_at,
                move_seconds=MOVE_SECONDS,
            )
            for job in own
        }
        condition = NodeConditions(
            short_since_seconds=0.0,
            shortage_evidence="short",
            steady_seconds=600.0,
            peers_migrating_count=len({job.at for job in self._migrating_jobs()}),
        )
        moves_at = self.moves_at.setdefault(at, [])
        proposals, _ = decide(condition, tuple(candidates.values()), moves_at, 0, self.now)
        for proposal in proposals:
            job = next(job for job in own if job.name == proposal.job)
            self._move(job, candidates[proposal.job], moves_at)

    def _migrating_jobs(self) -> list[Job]:
        return [job for job in self.jobs if job.back_at_seconds > self.now]

    def _move(self, job: Job, candidate: MigrationCandidate, moves_at: list[float]) -> None:
        request = ResourceRequest(job=job.name, gpu_count=len(job.gpus), load=LOAD)
        others = [self.machine(at) for at in range(2 * NODES) if at != job.at]
        best = next(
            (
                option
                for option in rank(request, None, others, self.now)
                if option.score is not None
            ),
            None,
        )
        if best is None:
            return
        reason = why_not_worth(
            speed_here=self.speed(job),
            speed_there=speed_there(best),
            others_gain=self.freed_speed(job) if int(best.name) >= NODES else 0.0,
            job=candidate,
            short_seconds=self.now,
        )
        if reason:
            return
        to = int(best.name)
        taken = [gpu for other in self.jobs if other.at == to for gpu in other.gpus]
        free = [gpu for gpu in range(GPUS) if gpu not in taken]
        job.at, job.gpus = to, tuple(free[: len(job.gpus)])
        job.back_at_seconds = self.now + MOVE_SECONDS
        job.moved_at = (*job.moved_at, self.now)
        moves_at.append(self.now)

    def machine(self, at: int) -> NodeCapacity:
        """Return the scheduler's view of a node."""
        local_jobs = [job for job in self.jobs if job.at == at]
        holders = {gpu: job.name for job in local_jobs for gpu in job.gpus}
        watts = self.gpu_watts(at)
        draw = CHASSIS_WATTS + len(holders) * watts + (GPUS - len(holders)) * IDLE_WATTS
        cap_watts = CHASSIS_WATTS + GPUS * watts
        return NodeCapacity(
            node=NodeId(bytes([at]) * 16).hex(),
            name=str(at),
            rack="short" if at < NODES else "rich",
            gpus=tuple(
                _gpu(f"{at}-{index}", index, holders.get(index, ""), watts) for index in range(GPUS)
            ),
            cpu_count=64,
            memory_total_bytes=2**40,
            memory_available_bytes=2**40,
            power=PowerCapacity(
                cap_watts=cap_watts,
                draw_watts=draw,
                obtainable_watts=cap_watts,
                supply_efficiency_ratio=1.0,
            ),
            running=tuple(
                RunningJob(job=job.name, gpus=tuple(f"{at}-{gpu}" for gpu in job.gpus))
                for job in local_jobs
            ),
        )


def _gpu(uuid: str, index: int, holder: str, watts: float) -> GpuCapacity:
    return GpuCapacity(
        uuid=uuid,
        index=index,
        model=MODEL,
        memory_total_bytes=MEMORY_BYTES,
        memory_used_bytes=0,
        margin_celsius=40.0,
        holders=(holder,) if holder else (),
        draw_watts=watts if holder else IDLE_WATTS,
        idle_watts=IDLE_WATTS,
        lowest_watts=LOWEST_WATTS,
        highest_watts=HIGHEST_WATTS,
    )


def compare(short_ratios: Sequence[float]) -> list[Comparison]:
    """Compare capping with migration at each power shortfall."""
    uncapped_work = Racks(0.0).play(is_moving=False)
    results = []
    for short_ratio in short_ratios:
        moving = Racks(short_ratio)
        done = moving.play(is_moving=True)
        results.append(
            Comparison(
                short_ratio=short_ratio,
                capping_ratio=Racks(short_ratio).play(is_moving=False) / uncapped_work,
                moving_ratio=done / uncapped_work,
                moves=sum(map(len, moving.moves_at.values())),
            )
        )
    return results
