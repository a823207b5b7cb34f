"""Estimates what both racks gain if a job moves for power, and serves the destination's part.

The gain is the job's own, plus what the freed watts give the other jobs of its rack, less what the
jobs in the destination's rack lose. Speeds are multiples of one reference GPU at full power.

The source forecasts the watts that the job frees, and the destination what the job would get and
take. A destination that cannot tell counts only with the watts that nobody has claimed there.
So does one in the same rack, where the job takes the watts that it frees.
"""

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, NamedTuple, Protocol

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_number
from cluster.identity.chains import NodeIdentity
from cluster.status.model import GPUS_MAX
from esnode.federation.fanout import ask_peers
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

ARRIVAL_RPC = "arrival"
_FORMAT = 1
_THOUSANDTHS = 1000
_LOST_GPUS_MAX = 10_000


class RackForecasts(Protocol):
    """Forecasts for this node's rack; None if the node cannot tell."""

    def departure(self, positions: Collection[int]) -> "Departure | None":
        """Forecast the rack without the job on these GPUs of the snapshot."""
        ...

    def arrival(
        self, allocated: Collection[int], gpu_count: int, demand_ratio: float
    ) -> "Arrival | None":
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
    body = encode_document((_FORMAT, len(positions), round(_THOUSANDTHS * curve.knee_ratio)))
    replies = await ask_peers(scheduler.peers, [peer], ARRIVAL_RPC, body, decode_arrival)
    arrival = replies[peer.node_id]
    if arrival is None or isinstance(arrival, PeerRequestFailed) or not uncapped_there:
        return gain
    return MoveGain(
        gain.speed_here,
        uncapped_there * len(positions) * curve.work_ratio(arrival.limit_ratio),
        gain.others_gain - uncapped_there * arrival.lost_gpus,
        arrival.worst_loss_ratio,
    )


async def answer_peer(
    scheduler: ClusterScheduler, forecasts: RackForecasts, peer: NodeIdentity, body: bytes
) -> Iterable[bytes]:
    """Tell a peer what its job would get here. Raises `Malformed`."""
    work = scheduler.work
    allocated = []
    if work.snapshot is not None:
        now = scheduler.unix_clock()
        machine = scheduler.local_scheduler.machine(work.job_table, work.snapshot, now)
        allocated = [position for position, gpu in enumerate(machine.gpus) if gpu.holders]
    match decode_document(body):
        case (1, count, demand, *_):
            demand_ratio = min(1.0, read_number(demand, at_least=1) / _THOUSANDTHS)
            gpu_count = read_number(count, GPUS_MAX, at_least=1)
            arrival = forecasts.arrival(allocated, gpu_count, demand_ratio)
        case _:
            raise Malformed("malformed request for a forecast")
    return [encode_document((_FORMAT, *(round(_THOUSANDTHS * value) for value in arrival or ())))]


def decode_arrival(reply: bytes) -> "Arrival | None":
    """Return None if the peer cannot tell. Raises `Malformed`."""
    from esnode.power.forecast.job_move import Arrival

    match decode_document(reply):
        case (1,):
            return None
        case (1, limit, lost, worst, *_):
            return Arrival(
                read_number(limit, _THOUSANDTHS) / _THOUSANDTHS,
                read_number(lost, _THOUSANDTHS * _LOST_GPUS_MAX) / _THOUSANDTHS,
                read_number(worst, _THOUSANDTHS) / _THOUSANDTHS,
            )
        case _:
            raise Malformed("malformed forecast")
