"""Merges the nodes' GPU usage into the document of the usage report. No I/O.

A *consumer* is whatever usage is charged to: a workload, `IDLE` (no workload held the GPU) or
`UNOBSERVED` (the user is unknown). *Unused* time is different from idle time: a workload held the
GPU but did not use it. *Work* is busy GPU time multiplied by the speed that the power limit
allowed. The *gain* is the work done beyond the *static* baseline, in which the rack's budget is
split equally among its nodes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import isclose
from typing import NamedTuple, NotRequired

from esnode.base.times import optional_utc_text, utc_text
from esnode.insights.accounting.usage import (
    HOUR_SECONDS,
    IDLE,
    UNOBSERVED,
    Consumer,
    Usage,
    UsagePage,
    UsageQuery,
    UsageRow,
)
from esnode.model.documents.forecast import BudgetEffect
from esnode.model.documents.report import (
    ReportCopy,
    ReportFigures,
    ReportNode,
    ReportRow,
    UsageReport,
)
from esnode.model.routes.control import REPORT

_JOULES_PER_KILOWATT_HOUR = 3.6e6
_ESTIMATED_RATIO = 0.005
"""A smaller estimated part, such as one counter reset, does not mark a row."""
_WORK_GPU_SECONDS_MIN = 30.0
"""With less busy time, a job that has left a GPU unused counts as idle."""
_MEASURED_RATIO = 0.9
"""A slowdown counts as measured if more than this part of the capped time was measured. It is below
1 because the first seconds under a cap always precede the measurement.
"""


class RackPrediction(BudgetEffect):
    """What the present budget of a rack in shadow mode would have cost and gained."""

    rack: str
    budget_watts: int
    peak_watts: int | None
    recorded_since: str | None
    recorded_until: str | None
    assumed_nodes: list[str]
    estimated_nodes: list[str]


class Report(UsageReport):
    """The output of `esnode report`."""

    predictions: NotRequired[list[RackPrediction]]


class CopyAnswer(NamedTuple):
    """All rows of a copy, under the name and the rack of the node that recorded them."""

    node: str
    rack: str
    page: UsagePage
    holder: str
    complete_until: float | None
    is_final: bool = False
    is_node_down: bool = False


@dataclass(slots=True)
class _Sum:
    """The usage of one row of the report, added up over the nodes."""

    consumer: Consumer
    usage: Usage = field(default_factory=Usage)
    idle_seconds: float = 0.0
    idle_joules: float = 0.0
    held_known_seconds: float = 0.0
    """The part of `use_known_seconds` in which a workload held the GPU."""
    nodes: set[str] = field(default_factory=set)
    currencies: set[str] = field(default_factory=set)
    """The currencies of the nodes' energy prices. Costs can be added only if there is one."""
    speed_ratio: float | None = None
    """A running job's present speed on its slowest node; 1 is the uncapped speed."""
    is_speed_assumed: bool = False
    """Whether any node estimated that speed without measuring it."""

    def add(self, row: UsageRow, node: str, currency: str) -> None:
        self.usage.add(row.usage)
        self.nodes.add(node)
        self.currencies.add(currency)
        if row.consumer.kind == IDLE:
            self.idle_seconds += row.usage.gpu_seconds
            self.idle_joules += row.usage.joules
        else:
            self.held_known_seconds += row.usage.use_known_seconds
        if row.speed_ratio is not None:
            self.is_speed_assumed |= not row.is_speed_measured
            slowest = 1.0 if self.speed_ratio is None else self.speed_ratio
            self.speed_ratio = min(slowest, row.speed_ratio)


def build_report(
    query: UsageQuery,
    answers: Sequence[tuple[str, str, UsagePage]],
    unreachable: Mapping[str, str],
    now: float,
    copies: Sequence[CopyAnswer] = (),
) -> Report:
    """Merge the nodes' usage into one report, with the highest energy or the earliest day first.

    Each of `answers` is a node's name, its rack, and a page with all rows of that node.
    """
    sums: dict[tuple[str, str], _Sum] = {}
    total = _Sum(Consumer(""))
    for node, rack, page in (*answers, *(copy[:3] for copy in copies)):
        for row in page.rows:
            group = _group(query.by, row.consumer, node, rack)
            key = (group.kind, group.id)
            entry = sums.get(key) or sums.setdefault(key, _Sum(group))
            # Prefer the description of a node that knows the job's name or user.
            is_named = group.name != group.id and entry.consumer.name == entry.consumer.id
            if is_named or (group.user and not entry.consumer.user):
                entry.consumer = group
            entry.add(row, node, page.currency)
            total.add(row, node, page.currency)

    nodes = [_node(name, page, query) for name, _, page in answers]
    copied = [
        ReportCopy(
            **_node(copy.node, copy.page, query),
            holder=copy.holder,
            complete_until=optional_utc_text(copy.complete_until),
            is_final=copy.is_final,
            is_node_down=copy.is_node_down,
        )
        for copy in copies
    ]
    ordered = sorted(sums.values(), key=lambda entry: (-entry.usage.joules, entry.consumer))
    if query.by == "day":
        ordered.sort(key=lambda entry: entry.consumer.id)
    return {
        "schema": REPORT.schema,
        "by": query.by,
        "since": utc_text(query.hours.start * HOUR_SECONDS),
        "until": utc_text(min(now, query.hours.stop * HOUR_SECONDS)),
        "rows": [_row(entry, query.by) for entry in ordered],
        "total": _figures(total),
        "nodes": sorted(nodes, key=lambda node: node["name"]),
        "unreachable": dict(unreachable),
        "copies": sorted(copied, key=lambda copy: (copy["name"], copy["complete_until"] or "")),
    }


def _node(name: str, page: UsagePage, query: UsageQuery) -> ReportNode:
    # A node's whole energy cannot be attributed to one job.
    energy = None if query.job else page.node_energy
    kilowatt_hours = cost = None
    is_estimated = False
    if energy is not None:
        kilowatt_hours = round(energy.joules / _JOULES_PER_KILOWATT_HOUR, 7)
        is_estimated = energy.estimated_joules > _ESTIMATED_RATIO * energy.joules
        if page.node_cost and isclose(page.node_cost.joules, energy.joules, rel_tol=1e-6):
            cost = round(page.node_cost.cost, 7)
    return ReportNode(
        name=name,
        recorded_since=optional_utc_text(page.first_hour and page.first_hour * HOUR_SECONDS),
        error=page.error or None,
        node_kilowatt_hours=kilowatt_hours,
        is_node_estimated=is_estimated,
        node_cost=cost,
        currency=None if cost is None else page.currency,
    )


def _group(by: str, consumer: Consumer, node: str, rack: str) -> Consumer:
    """Return the row of the report to which a consumer's usage is added."""
    if by in ("node", "rack"):
        name = node if by == "node" else rack
        return Consumer(by, name, name)
    if by == "day":
        return Consumer(by, consumer.id, consumer.id)
    if consumer.kind in (IDLE, UNOBSERVED):
        return Consumer(consumer.kind)
    if by == "account":
        return Consumer(by, consumer.id, consumer.id)
    if by == "job":
        return consumer
    return Consumer(by, consumer.user, consumer.user, consumer.user)


def _row(entry: _Sum, by: str) -> ReportRow:
    consumer = entry.consumer
    speed = entry.speed_ratio
    return {
        "name": consumer.name,
        "kind": consumer.kind,
        "id": (by == "job" and consumer.id) or None,
        "user": consumer.user or None,
        "nodes": sorted(entry.nodes),
        **_figures(entry),
        "present_slowdown_ratio": None if speed is None else round(1 - speed, 4),
        "is_present_measured": speed is not None and not entry.is_speed_assumed,
        "first_token_seconds": _mean(entry.usage.first_token_seconds, entry.usage.first_tokens),
        "next_token_seconds": _mean(entry.usage.next_token_seconds, entry.usage.next_tokens),
    }


def _mean(seconds: float, count: float) -> float | None:
    return round(seconds / count, 6) if count else None


def _slowdown_ratio(usage: Usage) -> float | None:
    """Return the part of the work that power limits cost; None if there was no work to slow."""
    # An idle job is busy for a moment as it starts, and its first readings can show the load of the
    # GPU's previous job. The slowdown of those seconds says nothing about the job.
    is_idle = usage.unused_seconds > 0 and usage.uncapped_work < _WORK_GPU_SECONDS_MIN
    if is_idle or not usage.uncapped_work:
        return None
    return round(1 - usage.work / usage.uncapped_work, 4)


def _figures(entry: _Sum) -> ReportFigures:
    """Convert a sum to the report's units. A figure that nothing has measured is None, not 0."""
    usage = entry.usage
    is_metered = usage.metered_seconds > 0
    is_priced = is_metered and len(entry.currencies) == 1 and not usage.unpriced_joules
    # Without a price, a row of idle time is fully covered too, but has no charge.
    is_fully_charged = isclose(usage.charged_seconds, usage.gpu_seconds, abs_tol=1e-3)
    is_charged = usage.charge > 0 and is_fully_charged and len(entry.currencies) == 1
    is_rated = is_metered and not usage.unrated_joules

    held_seconds = usage.gpu_seconds - entry.idle_seconds
    # Idle GPUs beside a job of unknown utilization must not turn its figure into a zero.
    is_only_idle = usage.use_known_seconds > 0 and held_seconds < 1e-6
    is_use_known = entry.held_known_seconds > 0 or is_only_idle
    gained_points = None
    # Agents before 0.5.0 record no `compared_work`, so the ratio is valid only if no such usage is
    # in the sum.
    if usage.compared_work and isclose(usage.compared_static_work, usage.static_work):
        gained_points = round(100 * usage.gained_work / usage.compared_work, 2)

    def hours(seconds: float) -> float:
        return round(seconds / HOUR_SECONDS, 6)

    def energy(joules: float) -> float:
        return round(joules / _JOULES_PER_KILOWATT_HOUR, 7)

    return {
        "gpu_hours": hours(usage.gpu_seconds),
        "idle_gpu_hours": hours(entry.idle_seconds),
        "energy_kilowatt_hours": energy(usage.joules) if is_metered else None,
        "idle_kilowatt_hours": energy(entry.idle_joules) if is_metered else None,
        "unused_gpu_hours": hours(usage.unused_seconds) if is_use_known else None,
        "unused_kilowatt_hours": (
            energy(usage.unused_joules) if is_use_known and is_metered else None
        ),
        "use_unknown_gpu_hours": hours(max(0.0, held_seconds - entry.held_known_seconds)),
        "is_estimated": usage.estimated_joules > _ESTIMATED_RATIO * usage.joules,
        "unmetered_gpu_hours": hours(max(0.0, usage.gpu_seconds - usage.metered_seconds)),
        "cost": round(usage.cost, 7) if is_priced else None,
        "charge": round(usage.charge, 7) if is_charged else None,
        "currency": next(iter(entry.currencies)) if is_priced or is_charged else None,
        "carbon_kilograms": round(usage.carbon_grams / 1000, 7) if is_rated else None,
        "capped_gpu_hours": hours(usage.capped_seconds) if usage.limit_known_seconds else None,
        "capped_unknown_gpu_hours": hours(max(0.0, held_seconds - usage.limit_known_seconds)),
        "slowdown_ratio": _slowdown_ratio(usage),
        "is_slowdown_measured": usage.measured_seconds > _MEASURED_RATIO * usage.capped_seconds,
        "saved_kilowatt_hours": energy(usage.saved_joules) if usage.saved_joules else None,
        "gained_gpu_hours": hours(usage.gained_work) if usage.static_work else None,
        "gained_points": gained_points,
        "gained_ratio": (
            round(usage.gained_work / usage.static_work, 4) if usage.static_work else None
        ),
    }
