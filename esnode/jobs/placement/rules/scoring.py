"""Scores the feasible nodes for a job.

Each term is normalized to 0..1 across candidates, and an unknown value scores worst. Ties go to the
lowest node id.

The terms of the score:

- work per watt, speed: the job's estimated throughput, as a multiple of an H100's.
- free watts: the node's spare power once the job has its guaranteed minimum.
- thermal margin: how far the warmest chosen GPU is from slowing down.
- data here, to be moved: the job's input that is on the node, and its state that is not.
- stranded: the increase in free GPUs whose NVLink group is partly in use.
- flaps: a penalty for an unstable node.
- failure risk: the number of chosen GPUs that are likely to fail.
"""

from collections.abc import Sequence

from cluster.base.structs import dataclass
from esnode.jobs.placement.rules.filters import Fit
from esnode.jobs.placement.rules.job_curve import job_curve
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.model_choice import SPEED_WEIGHTS, demand_watts, gpu_work
from esnode.jobs.placement.rules.request import ResourceRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class Term:
    """One scoring criterion."""

    unit: str
    weight: float
    least_span: float
    """Minimum normalization range, so that noise is not amplified."""
    is_relative: bool = False
    """Whether `least_span` is a fraction of the best value."""
    is_less_better: bool = False


TERMS: dict[str, Term] = {
    "work per watt": Term(unit="H100/kW", weight=1.0, least_span=0.5, is_relative=True),
    "speed": Term(unit="H100", weight=0.3, least_span=0.5, is_relative=True),
    "free watts": Term(unit="W", weight=0.3, least_span=1000.0),
    "thermal margin": Term(unit="C", weight=0.2, least_span=20.0),
    "data here": Term(unit="GiB", weight=0.4, least_span=1.0),
    "stranded": Term(unit="GPUs", weight=0.3, least_span=4.0, is_less_better=True),
    "to be moved": Term(unit="GiB", weight=0.5, least_span=1.0, is_less_better=True),
    "flaps": Term(unit="", weight=0.5, least_span=1.0, is_less_better=True),
    "failure risk": Term(unit="GPUs", weight=1.0, least_span=1.0, is_less_better=True),
}
"""Tuned with the placement benchmark so that work per watt decides between similar nodes."""

GIB = 1024**3
Raw = tuple[float | None, ...]
"""One value for each of `TERMS`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A feasible node with its raw scoring values."""

    machine: NodeCapacity
    fitted: Fit
    raw: Raw

    def value(self, term: int) -> float | None:
        """Return a term's raw value; unknown if the caller gave fewer values than `TERMS` has."""
        return self.raw[term] if term < len(self.raw) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class TermRow:
    """One term of one candidate, to be printed."""

    node: str
    term: str
    raw: float | None
    unit: str
    normalised_ratio: float
    weight: float

    @property
    def contribution(self) -> float:
        """The term's contribution to the score."""
        return self.weight * self.normalised_ratio

    def cells(self) -> tuple[str, ...]:
        """Format the row for a table; unknown values are dashes."""
        raw = "-" if self.raw is None else f"{self.raw:.3g} {self.unit}".rstrip()
        figures = (self.normalised_ratio, self.weight, self.contribution)
        return (self.node, self.term, raw, *(f"{value:.2f}" for value in figures))


def candidate(need: ResourceRequest, machine: NodeCapacity, fitted: Fit) -> Candidate:
    """Compute the raw scoring values of a feasible node."""
    assert fitted.packing is not None
    gpus = fitted.packing.gpus
    free = _free_watts(machine, fitted)
    work, watts = _work_and_watts(need, machine, fitted, free)
    margins = [gpu.margin_celsius for gpu in gpus if gpu.margin_celsius is not None]
    return Candidate(
        machine=machine,
        fitted=fitted,
        raw=(
            None if work is None or not watts else 1000.0 * work / watts,
            work,
            free,
            min(margins) if gpus and len(margins) == len(gpus) else None,
            _resident_gib(need, machine),
            float(fitted.packing.stranded_change_count),
            _moved_gib(need, machine),
            machine.flap_score,
            float(sum(gpu.is_risky for gpu in gpus)),
        ),
    )


def scores(need: ResourceRequest, candidates: Sequence[Candidate]) -> list[float]:
    """Return the candidates' scores, in input order."""
    totals = [0.0] * len(candidates)
    for (name, term), column in zip(TERMS.items(), _columns(candidates), strict=True):
        weight = _weight(need, name, term)
        for index, ratio in enumerate(column):
            totals[index] += weight * ratio
    return totals


def best(need: ResourceRequest, candidates: Sequence[Candidate]) -> int:
    """Return the index of the best candidate; ties go to the lowest node id."""
    totals = scores(need, candidates)
    places = range(len(candidates))
    return min(places, key=lambda index: (-totals[index], candidates[index].machine.node))


def explain(need: ResourceRequest, candidates: Sequence[Candidate]) -> tuple[TermRow, ...]:
    """Every term of every candidate, the best candidate first."""
    totals = scores(need, candidates)
    columns = _columns(candidates)
    order = sorted(
        range(len(candidates)), key=lambda at: (-totals[at], candidates[at].machine.node)
    )
    return tuple(
        TermRow(
            node=candidates[index].machine.node,
            term=name,
            raw=candidates[index].value(number),
            unit=term.unit,
            normalised_ratio=columns[number][index],
            weight=_weight(need, name, term),
        )
        for index in order
        for number, (name, term) in enumerate(TERMS.items())
    )


def _columns(candidates: Sequence[Candidate]) -> list[list[float]]:
    """Normalize each term. A node without a power bound has the most free watts, not unknown."""
    columns = {
        name: _normalised([scored.value(number) for scored in candidates], term)
        for number, (name, term) in enumerate(TERMS.items())
    }
    for index, scored in enumerate(candidates):
        if scored.machine.power.bound_watts is None:
            columns["free watts"][index] = 1.0
    return list(columns.values())


def _weight(request: ResourceRequest, name: str, term: Term) -> float:
    return SPEED_WEIGHTS.get(request.latency, term.weight) if name == "speed" else term.weight


def _normalised(values: Sequence[float | None], term: Term) -> list[float]:
    """Scale values so the best is 1, over a range of at least `least_span`; unknown is 0."""
    # Negate the values if less is better, so that higher is always better below.
    sign = -1.0 if term.is_less_better else 1.0
    scores = [sign * value for value in values if value is not None]
    if not scores:
        return [0.0] * len(values)
    highest = max(scores)
    span_min = term.least_span * abs(highest) if term.is_relative else term.least_span
    span = max(highest - min(scores), span_min)
    if span <= 0:
        return [0.0 if value is None else 1.0 for value in values]
    return [
        0.0 if value is None else min(1.0, max(0.0, 1.0 - (highest - sign * value) / span))
        for value in values
    ]


def _work_and_watts(
    request: ResourceRequest, machine: NodeCapacity, fit: Fit, free_watts: float | None
) -> tuple[float | None, float | None]:
    """Estimate throughput at the available power, and the draw that the job would add uncapped.

    Dividing by the capped draw instead would make the most starved node look the most efficient.

    Both results are None if a GPU's speed, maximum limit or demand is unknown.
    """
    assert fit.packing is not None
    gpus = fit.packing.gpus
    extra = _extra_watts(machine, len(gpus), free_watts)
    slowest: float | None = None
    added = 0.0
    for gpu in gpus:
        peak = gpu_work(request, gpu)
        highest = gpu.highest_watts
        demand = demand_watts(request, gpu)
        if peak is None or not highest or demand is None:
            return None, None
        limit = fit.minimum_watts[gpu.uuid] + extra
        expected = request.expected_watts or gpu.expected_watts
        # `expected and ...` passes on an unknown draw, and otherwise gives its ratio to the
        # maximum.
        curve = request.curve or job_curve(request.load, expected and expected / highest)
        ratio = curve.work_ratio(limit / highest)
        slowest = peak * ratio if slowest is None else min(slowest, peak * ratio)
        added += max(0.0, demand - (gpu.idle_watts or 0.0))
    if slowest is None:
        return None, None

    # The job runs at the pace of its slowest GPU.
    return slowest * len(gpus), added / machine.power.supply_efficiency_ratio


def _free_watts(machine: NodeCapacity, fit: Fit) -> float | None:
    """Return spare inlet power after the job's guarantee; negative if others are throttled."""
    bound = machine.power.bound_watts
    committed = machine.committed_watts
    spare = machine.power.spare_watts
    if bound is None or committed is None:
        return None
    return (bound - committed if spare is None else spare) - fit.added_watts


def _extra_watts(machine: NodeCapacity, gpu_count: int, free_watts: float | None) -> float:
    """Return the power available per GPU above the guarantee; infinite if uncapped."""
    if free_watts is None:
        return float("inf")
    each = max(0.0, free_watts) / max(1, gpu_count)
    return each * machine.power.supply_efficiency_ratio


def _resident_gib(request: ResourceRequest, machine: NodeCapacity) -> float | None:
    if machine.resident is None:
        return None
    return sum(machine.resident.get(path, 0) for path in request.data) / GIB


def _moved_gib(request: ResourceRequest, machine: NodeCapacity) -> float:
    return 0.0 if request.state_node == machine.node else request.state_bytes / GIB
