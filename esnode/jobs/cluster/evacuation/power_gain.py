"""Estimates what both racks gain if a job moves for power, and serves the destination's part.

The gain is the job's own, plus what the freed watts give the other jobs of its rack, less what the
jobs in the destination's rack lose. Speeds are multiples of one reference GPU at full power.

The source forecasts the watts that the job frees, and the destination what the job would get and
take. A destination that cannot tell counts only with the watts that nobody has claimed there.
So does one in the same rack, where the job takes the watts that it frees.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Annotated, NamedTuple, Protocol

from cluster.base.fields import U64_MAX
from cluster.base.rows import Row, number, optional, scaled
from cluster.identity.chains import NodeIdentity
from cluster.status.model import GPUS_MAX
from esnode.federation.calls import Call
from esnode.federation.codecs import as_row
from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.cluster.evacuation.speeds import speed_of, speed_there, uncapped_speed_of
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import NodeOption
from esnode.jobs.model.job import Job
from esnode.jobs.placement.rules.filters import gpu_refusal
from esnode.jobs.placement.rules.model_choice import gpu_work
from esnode.jobs.placement.running_curve import running_curve

if TYPE_CHECKING:
    from esnode.power.forecast.job_move import Arrival, Departure

_THOUSANDTHS = 1000
_LOST_GPUS_MAX = 10_000


_RATIO = optional(scaled(_THOUSANDTHS, _THOUSANDTHS))


class ArrivalRequest(NamedTuple):
    """Asks a node what a job would get there."""

    gpu_count: Annotated[int, number(GPUS_MAX, at_least=1)]
    demand_ratio: Annotated[float, scaled(_THOUSANDTHS, U64_MAX, at_least=1)]


class ArrivalReply(NamedTuple):
    """The fields of an `Arrival`; all None if the node cannot tell."""

    limit_ratio: Annotated[float | None, _RATIO] = None
    lost_gpus: Annotated[
        float | None, optional(scaled(_THOUSANDTHS, _THOUSANDTHS * _LOST_GPUS_MAX))
    ] = None
    worst_loss_ratio: Annotated[float | None, _RATIO] = None


ARRIVAL = Call(
    "arrival",
    as_row(Row(ArrivalRequest, (1,))),
    as_row(Row(ArrivalReply, (1,), omissible_from="limit_ratio")),
)


class RackForecasts(Protocol):
    """Forecasts for this node's rack; None if the node cannot tell."""

    def departure(self, positions: Collection[int]) -> Departure | None:
        """Forecast the rack without the job on these GPUs of the snapshot."""
        ...

    def arrival(
        self, allocated: Collection[int], gpu_count: int, demand_ratio: float
    ) -> Arrival | None:
        """Forecast a new job on this node, whose jobs hold the `allocated` GPUs."""
        ...


class MoveGain(NamedTuple):
    """The speeds that decide whether a job moves for power."""

    speed_here: float | None
    speed_there: float | None
    others_gain: float = 0.0
    """What the source's other jobs gain, less what the destination's jobs lose."""
    worst_loss_ratio: float | None = None
    """The most that a job in the destination's rack loses, of its full speed; None if unknown."""

    def describe(self, destination: str) -> str:
        """Say what is gained and who pays, for the audit log."""
        if not self.speed_here or self.speed_there is None:
            return ""
        gain = self.speed_there - self.speed_here + self.others_gain
        text = f"expected gain of all jobs: {gain / self.speed_here:.0%} of this job's speed"
        if self.worst_loss_ratio is None:
            return text
        if percent := round(100 * self.worst_loss_ratio):
            return f"{text}; jobs in the rack of {destination} lose up to {percent}% of full speed"
        return f"{text}; no job in the rack of {destination} slows"


async def estimate_gain(
    scheduler: ClusterScheduler, forecasts: RackForecasts | None, job: Job, option: NodeOption
) -> MoveGain:
    """Estimate the effect of moving a running job to a node."""
    snapshot = scheduler.work.snapshot
    learned = scheduler.curves.curve_of(job)
    speeds = scheduler.curves.speeds_of(job)
    gain = MoveGain(speed_of(job, snapshot, learned, speeds), speed_there(option))
    own = scheduler.peers.own()
    peer = next(
        (peer for peer in scheduler.peers.others() if peer.node_id.hex() == option.node), None
    )
    # Within its rack, a job takes the same watts that it frees.
    if not (forecasts and snapshot and gain.speed_here and own and peer) or peer.rack == own.rack:
        return gain

    positions = [position for position, gpu in enumerate(snapshot.gpus) if gpu.uuid in job.gpus]
    readings = [gpu.reading for gpu in snapshot.gpus if gpu.uuid in job.gpus and gpu.reading]
    curve = learned or running_curve(job, readings, None)
    if departure := forecasts.departure(positions):
        uncapped_here = uncapped_speed_of(job, readings[0], speeds) or 0.0
        # The watts of a job that has just left may still be on their way to this one.
        settled_speed = uncapped_here * len(positions) * curve.work_ratio(departure.limit_ratio)
        gain = gain._replace(
            speed_here=max(gain.speed_here, settled_speed),
            others_gain=uncapped_here * departure.freed_gpus,
        )

    request = scheduler.curves.request_of(job)
    free_gpus = [
        gpu
        for machine in await scheduler.destinations(job, include=option.node)
        if machine.node == option.node
        for gpu in machine.gpus
        if not gpu_refusal(request, gpu)
    ]
    uncapped_there = min((gpu_work(request, gpu) or 0.0 for gpu in free_gpus), default=0.0)
    replies = await ARRIVAL.ask_each(
        scheduler.peers, [peer], ArrivalRequest(len(positions), curve.knee_ratio)
    )
    arrival = replies[peer.node_id]
    if isinstance(arrival, PeerRequestFailed) or not uncapped_there:
        return gain
    if arrival.limit_ratio is None or arrival.lost_gpus is None:
        return gain
    return MoveGain(
        gain.speed_here,
        uncapped_there * len(positions) * curve.work_ratio(arrival.limit_ratio),
        gain.others_gain - uncapped_there * arrival.lost_gpus,
        arrival.worst_loss_ratio,
    )


def answer_peer(
    scheduler: ClusterScheduler,
    forecasts: RackForecasts,
    peer: NodeIdentity,
    request: ArrivalRequest,
) -> ArrivalReply:
    """Tell a peer what its job would get here."""
    work = scheduler.work
    allocated = []
    if work.snapshot is not None:
        now = scheduler.unix_clock()
        machine = scheduler.local_scheduler.machine(work.job_table, work.snapshot, now)
        allocated = [position for position, gpu in enumerate(machine.gpus) if gpu.holders]
    arrival = forecasts.arrival(allocated, request.gpu_count, min(1.0, request.demand_ratio))
    return ArrivalReply() if arrival is None else ArrivalReply(*arrival)
