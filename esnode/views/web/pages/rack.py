"""One rack: its verdict, its power over time, its phases, and who holds its watts.

The web view first calls `read`, which fetches the page's JSON documents into a `Scene`, and then
`describe`, which computes the values of the template.

The budget has a *slot* for each node or uncapped load, and *headroom* is the part of it that is not
drawn. The rack's power document lists its budget under the legacy key `currencies`.
"""

from functools import partial
from typing import Any

from esnode.base.clock import unix_seconds
from esnode.insights.history.minutes import series
from esnode.model.documents.cluster import RackStatus
from esnode.model.documents.currents import CircuitCurrentStatus, MeterCurrentsStatus
from esnode.model.documents.history import HistoryDocument
from esnode.model.documents.power import DomainStatus, SlotStatus
from esnode.model.documents.verdict import RackVerdict
from esnode.model.domain_draw import bound_of
from esnode.model.routes.node import DEMAND, MINUTE_HISTORY
from esnode.model.routes.power import LIMITS, NODE_POWER, RACK_HISTORY
from esnode.power.forecast import record
from esnode.views.text.cluster_text import long_watts
from esnode.views.text.power.currents import current_state, meter_notes, meter_title
from esnode.views.text.power.limits import limit_facts
from esnode.views.text.power.states import STATE_WORDS, headroom_parts, state_of_slot
from esnode.views.web.bound_line import (
    limit_periods,
    refined,
    with_limits,
    without_false_breaches,
    without_mixed_steps,
)
from esnode.views.web.charts import Chart, Line, draw_lines, time_chart
from esnode.views.web.gpu_map import gpu_map
from esnode.views.web.headline import rack_headline, work_of
from esnode.views.web.highest_draws import highest_rows
from esnode.views.web.job_text import by_attention
from esnode.views.web.notices import alerts_of
from esnode.views.web.scene import NotFound, Scene, together
from esnode.views.web.trends import (
    Trends,
    from_their_start,
    merged_history,
    source_note,
    stored_series,
)

_JOBS_MAX = 25
_METRICS = (
    record.RACK_DRAW,
    record.RACK_ESTIMATED,
    record.RACK_CAPS,
    record.BUDGET,
    record.RACK_PEAK,
)
_MINUTE_METRICS = (
    series.MINUTE_DRAW,
    series.PARTIAL_DRAW,
    series.ESTIMATED,
    series.BOUND,
    series.NO_BOUND,
    series.PEAK,
)
_WEEK_LIFETIME_SECONDS = 30.0
_MINUTE_DOCUMENTS = ("minutes", "second minutes", "third minutes")
"""Each node's record lacks its own outages, so those of further nodes fill the gaps."""


async def read(scene: Scene) -> None:
    """Fetch the page's documents."""
    name = scene.address.subject
    await scene.read_cluster(name)
    if scene.cluster is None or _find(scene) is None:
        return
    reads = [
        partial(scene.read_work, name),
        partial(scene.read, "power", f"/v1/racks/{name}/power"),
        partial(_read_week, scene, name),
        partial(scene.read, "limits", LIMITS.target()),
    ]
    rack = _find(scene)
    is_shadow = rack is not None and rack["verdict"]["protection"] == "shadow"
    if is_shadow and name == scene.cluster["asked"]["rack"]:  # only its own nodes have each cap
        reads.append(partial(scene.read, "own power", NODE_POWER.target()))
    # Only this period is short enough for the demand record's means to hide no minute.
    if name == scene.cluster["asked"]["rack"] and scene.address.period == "15m":
        reads.append(partial(scene.read_history, "demand", "/v1/demand", _METRICS))
    await together(*reads)


async def _read_week(scene: Scene, rack: str) -> None:
    """Fetch the highest draws, and then the chart from the nodes with the longest records."""
    await scene.read("week", RACK_HISTORY.target(rack), _WEEK_LIFETIME_SECONDS)
    week = scene.document_of("week", RACK_HISTORY)
    if week and week["nodes"]:
        metrics = [f'{name}{{domain="rack:{rack}"}}' for name in _MINUTE_METRICS]
        reads = (
            partial(scene.read_minutes, node, metrics, name)
            for node, name in zip(week["nodes"], _MINUTE_DOCUMENTS, strict=False)
        )
        await together(*reads)


def describe(scene: Scene, trends: Trends) -> dict[str, Any]:
    """Return the values of `rack.html`."""
    name = scene.address.subject
    if (rack := _find(scene)) is None:
        raise NotFound(f"There is no rack named {name} in this cluster.")
    verdict = rack["verdict"]
    # `currencies` is the JSON key of the list of power domains.
    domains_of_rack: list[DomainStatus] = scene.document("power").get("currencies", [])
    domain = next(iter(domains_of_rack), None)
    circuits, above = scene.circuits_of(name), scene.domains_above(name)
    bounded = {one["id"]: one for one in (*circuits, *above) if not one.get("parts")}
    week = scene.document_of("week", RACK_HISTORY)
    headroom = []
    if domain and verdict["usable_watts"] is not None:
        headroom = headroom_parts(domain | {"verdict": verdict})
    return {
        "title": f"Rack {name}",
        "rack": rack,
        "verdict": verdict,
        "headline": rack_headline({name: verdict}, scene.domains_above),
        "work": work_of({name: verdict}, scene.binding_domain),
        "chart": _chart(scene, trends, verdict),
        "highest": highest_rows(week, name, {f"rack:{name}": verdict, **bounded}, scene.clock),
        "slots": list(map(_slot, domain["slots"])) if domain else [],
        "predicted_caps": _predicted_caps(scene, name),
        "currents": list(map(_currents, domain.get("currents", ()))) if domain else [],
        "headroom": headroom,
        "limits": limit_facts(domain) if domain else [],
        "circuits": circuits,
        "domains": above,
        "alerts": alerts_of(scene, lambda alert: name in (alert["rack"], *alert.get("racks", ()))),
        "map": gpu_map(scene, name),
        "jobs": by_attention(scene.jobs)[:_JOBS_MAX],
    }


def _find(scene: Scene) -> RackStatus | None:
    racks = scene.cluster["racks"] if scene.cluster else ()
    return next((rack for rack in racks if rack["id"] == scene.address.subject), None)


def _predicted_caps(scene: Scene, rack: str) -> dict[str, int]:
    """Return the cap that each slot would get if a budget in shadow mode were enforced."""
    power = scene.document_of("own power", NODE_POWER)
    return {
        slot["slot"]: watts
        for domain in (power["currencies"] if power else ())
        if domain["currency"] == f"rack:{rack}"
        for slot in domain["slots"]
        if (watts := slot.get("predicted_cap_watts"))
    }


def _slot(slot: SlotStatus) -> dict[str, Any]:
    state = state_of_slot(slot)
    return {**slot, "state": state, "level": STATE_WORDS.get(state, "info")}


def _currents(meter: MeterCurrentsStatus) -> dict[str, Any]:
    return {
        "id": meter["meter"],
        "title": meter_title(meter),
        "notes": meter_notes(meter),
        "circuits": list(map(_circuit, meter["circuits"])),
    }


def _circuit(circuit: CircuitCurrentStatus) -> dict[str, Any]:
    level, state = current_state(circuit)
    bar = {
        "draw_watts": circuit["amperes"],
        "budget_watts": circuit["continuous_amperes"],
        "peak_watts": circuit["rating_amperes"],
    }
    return {**circuit, "level": level, "state": state, "bar": bar}


def _shows_everything(demand: HistoryDocument | None, minutes: HistoryDocument | None) -> bool:
    """Whether this node's finer record can stand in for the rack's minutes.

    It lacks the time without a budget, the time without every node's draw, and its own outages.
    """
    if not (demand and demand["series"]):
        return False
    if stored_series(minutes, series.NO_BOUND, series.PARTIAL_DRAW).points:
        return False
    return stored_series(demand, record.BUDGET).covers(stored_series(minutes, series.BOUND))


def _with_exact_limits(
    scene: Scene, bound: Line, draws: list[Line], minutes: HistoryDocument | None
) -> tuple[Line, list[Line]]:
    """Correct the lines of the minute history, to which a short limit is too brief."""
    limits = scene.document_of("limits", LIMITS)
    periods = limit_periods(
        limits["limits"] if limits else (), scene.address.subject, unix_seconds()
    )
    recorded = stored_series(minutes, series.BOUND)
    has_minutes = recorded.points or stored_series(minutes, series.NO_BOUND).points
    points = with_limits(bound.points, periods, recorded.step_seconds)
    fine = stored_series(scene.document_of("demand", DEMAND), record.RACK_DRAW)
    return bound._replace(points=points), [
        line._replace(points=without_false_breaches(line.points, recorded, points, fine))
        if has_minutes
        else line
        for line in draws
    ]


def _chart(scene: Scene, trends: Trends, verdict: RackVerdict) -> Chart:
    demand = scene.document_of("demand", DEMAND)
    minutes = merged_history(
        [scene.document_of(name, MINUTE_HISTORY) for name in _MINUTE_DOCUMENTS]
    )
    is_fine = _shows_everything(demand, minutes)
    minutes = minutes and from_their_start(minutes)
    without_budget = stored_series(minutes, series.NO_BOUND).times
    history = demand if is_fine else minutes
    draws = (record.RACK_DRAW, series.MINUTE_DRAW)
    recorded = stored_series(history, *draws, series.PARTIAL_DRAW).times

    def line(label: str, style: str, metrics: tuple[str, ...], watts: int | None) -> Line:
        stored = stored_series(history, *metrics)
        if is_bound := style in ("budget", "peak"):
            stored = without_mixed_steps(stored) if is_fine else stored
            stored = stored.with_gaps_at((recorded - stored.times) | without_budget)
        if style == "budget" and not is_fine:
            stored = refined(stored, without_mixed_steps(stored_series(demand, record.BUDGET)))
        points = trends.points(("rack", scene.address.subject, style), watts, stored)
        return Line(label, style, points, is_bound=is_bound)

    # In the same line, a partial sum would look like a drop in the rack's draw.
    draw = verdict["draw_watts"]
    whole, part = (draw, None) if verdict["is_draw_complete"] else (None, draw)
    lines = [
        *draw_lines(
            line("Draw", "draw", draws, whole).points,
            stored_series(history, record.RACK_ESTIMATED, series.ESTIMATED),
            is_estimated_now=verdict["is_draw_estimated"],
        ),
        line("Draw of the reporting nodes", "gpu1", (series.PARTIAL_DRAW,), part),
    ]
    bound = line("Budget or limit", "budget", (record.BUDGET, series.BOUND), bound_of(verdict))
    if not is_fine:
        bound, lines = _with_exact_limits(scene, bound, lines, minutes)
    lines += [
        line("Caps", "caps", (record.RACK_CAPS,), verdict["caps_watts"]),
        bound,
        line("Peak", "peak", (record.RACK_PEAK, series.PEAK), verdict["peak_watts"]),
    ]
    if history and history["series"] and not is_fine:  # the minute history has no caps
        lines = [line for line in lines if line.style != "caps"]
    note = source_note(scene, history, "Means" if is_fine else "The highest minute")
    return time_chart("Power", lines, long_watts, note, scene.clock)
