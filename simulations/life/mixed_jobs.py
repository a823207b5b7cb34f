"""Draws jobs that combine the queue's options, and derives their states from their processes."""

import random
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from simulations.life.central_scheduler import SHARES_GIB, Gpu, Request
from simulations.life.hardware import CHECKPOINT_FOLDER, Process

_SINGLE_COUNT = 8
_RUN_COUNT = 7
_SIZE_SETS_GIB = ((0, *SHARES_GIB), (0, *SHARES_GIB), (24, 36), (36,))
"""Among many sizes, a large job nearly always waits, and keeps all others off the shared GPUs."""
_RETRY_SECONDS = 10
_TIME_LIMIT_SECONDS = 40


class State(Enum):
    """What a job is, by the manual."""

    HELD = auto()
    """It waits for its predecessor."""
    DELAYED = auto()
    """It waits for its retry."""
    READY = auto()
    RUNNING = auto()
    AT_LIMIT = auto()
    SUCCEEDED = auto()
    FAILED = auto()


@dataclass(kw_only=True, eq=False)
class MixedJob:
    """A job as its user has ordered it, and the processes that it has had."""

    request: Request
    predecessor: MixedJob | None = None
    """None once that job has released this one."""
    needs_success: bool = False
    retries: int = 0
    """Those that are left."""
    time_limit_seconds: int = 0
    saves: bool = False
    """It has a checkpoint, so a drain moves it."""
    version: int = 0
    """The number of updates, which the command names."""
    id: str = ""
    process: Process | None = None
    """The latest since the job was submitted or resumed."""
    gpu: Gpu = field(default=Gpu("", ""))
    """Of that process."""
    is_retried: bool = False
    """The failure of that process has used a retry."""

    @property
    def name(self) -> str:
        """The job's name."""
        return self.request.name

    @property
    def command(self) -> str:
        """The present command."""
        return f"true {self.name} v{self.version}"

    def options(self) -> str:
        """Return the options of `job submit`."""
        request = self.request
        words = [f"--name {self.name} --gpus 1 --priority {request.priority}"]
        if request.share_gib:
            words.append(f"--shared --gpu-memory {request.share_gib}GiB")
        if request.at_most:
            words.append(f"--at-most {request.at_most}")
        if self.predecessor:
            words.append(f"--after{'' if self.needs_success else '-any'} {self.predecessor.id}")
        if self.retries:
            words.append(f"--retries {self.retries}")
        if self.time_limit_seconds:
            words.append(f"--time {self.time_limit_seconds}s")
        if self.saves:
            words.append(f"--private-workdir --checkpoint {CHECKPOINT_FOLDER}")
        return " ".join(words)

    def state(self, now: float) -> State:
        """Return the state. A release is final, even if the predecessor is resumed later."""
        if self.predecessor:
            before = self.predecessor.state(now)
            has_ended = before in (State.FAILED, State.AT_LIMIT) and not self.needs_success
            if before is not State.SUCCEEDED and not has_ended:
                return State.FAILED if before is State.FAILED else State.HELD
            self.predecessor = None
        return self._state_of(self.process, now) if self.process else State.READY

    def _state_of(self, process: Process, now: float) -> State:
        if not process.end:
            return State.RUNNING
        if process.has_finished:
            return State.SUCCEEDED
        if process.has_failed and not self.is_retried:
            return State.FAILED
        if process.has_failed and now < process.ended_seconds + _RETRY_SECONDS:
            return State.DELAYED
        is_at_limit = self.time_limit_seconds and process.end == "stopped"
        return State.AT_LIMIT if is_at_limit else State.READY


def draw_jobs(rng: random.Random, prefix: str) -> list[MixedJob]:
    """Return single jobs and the runs of a shared sweep, in the order of their submission."""
    sweep_priority, *priorities = rng.sample(range(10), 1 + _SINGLE_COUNT)
    if rng.random() < 0.5:
        sweep_priority, *priorities = sorted((sweep_priority, *priorities))
        rng.shuffle(priorities)
    sizes_gib = rng.choice(_SIZE_SETS_GIB)
    at_most = rng.choice((1, 2, 3))
    jobs: list[MixedJob] = []
    for number, priority in enumerate(priorities):
        request = Request(
            name=f"{prefix}-job{number}",
            priority=priority,
            share_gib=rng.choice(sizes_gib),
            at_most=rng.choice((0, 0, at_most)),
        )
        job = MixedJob(request=request, needs_success=rng.random() < 0.5)
        if jobs and rng.random() < 0.4:
            job.predecessor = rng.choice(jobs)
        if rng.random() < 0.2:
            job.time_limit_seconds = _TIME_LIMIT_SECONDS
        else:
            job.retries = rng.choice((0, 0, 1, 2))
            job.saves = rng.random() < 0.6
        jobs.append(job)

    run = Request(
        name="",
        priority=sweep_priority,
        share_gib=rng.choice([size for size in sizes_gib if size]),
        at_most=rng.choice((0, 0, at_most)),
    )
    saves = rng.random() < 0.5
    position = rng.randrange(_SINGLE_COUNT // 2)
    jobs[position:position] = (
        MixedJob(request=replace(run, name=f"{prefix}-run{number}"), saves=saves)
        for number in range(_RUN_COUNT)
    )
    return jobs
