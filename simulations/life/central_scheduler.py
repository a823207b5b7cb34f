"""One scheduler that sees every job and GPU, and follows the manual's rules for the queue.

It shares no code with the agents. Each job needs one GPU, whole or shared, and all jobs have one
user. Where the manual leaves a choice, such as among equal priorities or among the GPUs that fit,
the scheduler takes the agents' choice.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

SHARES_GIB = (12, 24, 36, 48)
_GPU_GIB = 72
"""With these shares, no sum comes so close to an H100's memory that the contexts would matter."""


class Gpu(NamedTuple):
    """A GPU of the cluster."""

    node: str
    uuid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What a job asks of the queue."""

    name: str
    priority: int
    share_gib: int = 0
    """0 for a whole GPU."""
    at_most: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Queue:
    """The cluster at one moment."""

    gpus: Sequence[Gpu]
    """Those that take new jobs."""
    running: Mapping[Request, Gpu]
    waiting: Collection[Request]
    """The jobs that wait for no other job, and the running jobs that must leave their node."""
    delayed: Collection[Request] = ()
    """The jobs that wait for a retry. They keep their places in `--at-most`, but claim no GPU."""

    def admitted(self, started: Collection[Request] = ()) -> list[Request]:
        """Return the waiting jobs that `--at-most` lets take part, in order."""
        count = sum(bool(job.at_most) for job in self.running)
        jobs = []
        candidates = (*self.waiting, *self.delayed)
        for job in sorted(candidates, key=lambda job: _rank(job, has_started=job in started)):
            needs_place = bool(job.at_most) and job not in self.running
            if not needs_place or count < job.at_most:
                jobs.append(job)
                count += needs_place
        return [job for job in jobs if job not in self.delayed]

    def difference(self, started: Mapping[Request, Gpu], late: Collection[Request] = ()) -> str:
        """Say how these starts differ from the scheduler's own; empty if they do not.

        The `late` jobs may have joined the queue only after the others had taken the room.
        """
        holders = {gpu: [job for job, on in self.running.items() if on == gpu] for gpu in self.gpus}
        admitted = self.admitted(started)
        if extra := [job.name for job in started if job not in admitted]:
            return f"{extra[0]} has started, but the places of --at-most belong to other jobs"
        blocked: list[Request] = []
        for job in admitted:
            fitting = [gpu for gpu in self.gpus if _fits(job, holders[gpu])]
            if job in started:
                gpu = started[job]
                if gpu not in fitting:
                    return f"{job.name} has started on {gpu.node}, which had no room for it"
                if holders[gpu] and len(blocked) >= _shared_count(holders, gpu.node):
                    return f"{job.name} has joined a GPU that {blocked[0].name} waits for"
                holders[gpu].append(job)
                continue
            # Which of a node's shared GPUs is the emptiest can change with every start.
            sure = [gpu for gpu in fitting if not (holders[gpu] and blocked)]
            if sure and job not in late:
                return f"{job.name} still waits, although it was its turn on {sure[0].node}"
            if not fitting or job in late:
                blocked.append(job)
        return ""


def _rank(job: Request, *, has_started: bool) -> tuple[int, bool, int]:
    """Among equal priorities, a larger job that waits may be ahead, and keep the others waiting."""
    return -job.priority, not has_started, -(job.share_gib or _GPU_GIB)


def _fits(job: Request, holders: Sequence[Request]) -> bool:
    shares = [one.share_gib for one in (job, *holders)]
    return not holders or (all(shares) and sum(shares) <= _GPU_GIB)


def _shared_count(holders: Mapping[Gpu, Sequence[Request]], node: str) -> int:
    return sum(gpu.node == node and any(job.share_gib for job in holders[gpu]) for gpu in holders)
