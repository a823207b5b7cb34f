"""The preview of `esnode power limit add`."""

from collections.abc import Collection, Iterator, Sequence
from math import ceil

from cluster.identity.limit_records import LimitAdded
from cluster.rack.regulator import SLACK_RATIO_MAX
from esnode.cli.cluster.admission import OperatorSession
from esnode.cli.power.client import PowerContext, read_rack_power
from esnode.cli.power.limit_report import fetch_limits
from esnode.cli.power.slowdown import limit_slowdown
from esnode.cli.power.text import figures, sentence_list, whole_watts
from esnode.cli.shared.text import table
from esnode.display.text import duration
from esnode.power.admin.budgets import cap_changes, parked_slots
from esnode.power.admin.inventory import InventoryNode, find_domain, read_domains
from esnode.power.admin.quantities import percent_text, watts_text
from esnode.power.curtailment.plan import RackTarget
from esnode.power.status_limits import OVER
from esnode.runtime.clock import unix_seconds
from esnode.runtime.times import utc_text


def preview_limit(
    session: OperatorSession,
    context: PowerContext,
    targets: Sequence[RackTarget],
    terms: LimitAdded,
    *,
    predicts: bool,
) -> str:
    """Show each rack's limit and the schedule. Only `predicts` reads other nodes."""
    head = ["RACK", "BUDGET", "DRAWS NOW", "LIMIT", "CUT"]
    draws = [_draw_watts(context, one.rack) for one in targets]
    rows = [
        _cells(one.rack, one.config.budget_watts, draw, one.watts)
        for one, draw in zip(targets, draws, strict=True)
    ]
    if predicts:
        head += ["WATTS PER GPU", "SLOWDOWN", "PARKED"]
        for row, one in zip(rows, targets, strict=True):
            row += limit_slowdown(
                session.endpoint, context.machines, one.config, one.watts, is_mean=terms.is_mean
            )
            row.append("none" if terms.is_mean else _parked(session, context, one))
    budget, total = sum(one.config.budget_watts for one in targets), _total(targets)
    draw = None if None in draws else sum(filter(None, draws))
    if len(rows) > 1:
        rows.append(_cells("total", budget, draw, total) + [""] * (len(head) - 5))
    notes = []
    if total >= budget:
        notes.append("the limit is not below the budget")
    elif draw is not None and draw <= total:
        notes.append("the present draw is already within this limit; the cut is from the budget")
    notes += _limit_notes(session, context, targets, terms)
    blocks = [f"TEMPORARY LIMIT: {terms.reason}", table(head, rows, right=(1, 2, 3, 4))]
    blocks += [_schedule(session, terms), "\n".join(f"note: {line}" for line in notes)]
    return "\n\n".join(filter(None, blocks))


def _unmetered(context: PowerContext) -> list[InventoryNode]:
    return [node for node in context.machines if node.draw_watts is None or node.is_draw_estimated]


def metered_racks(context: PowerContext) -> set[str]:
    """Return the racks in which every node reports a metered draw."""
    return {node.rack for node in context.machines} - {node.rack for node in _unmetered(context)}


def shortfalls(
    targets: Sequence[RackTarget],
    unlimited: Sequence[str],
    *,
    is_total: bool,
    regulated: Collection[str] = (),
) -> list[str]:
    """Say why the limit cannot be met, and how far it can go.

    Floors overstate the draw, so feedback can take `regulated` racks somewhat below them.
    """
    lines = []
    for group in [targets] if is_total else [[one] for one in targets]:
        reachable = sum(_reachable_watts(one, regulated) for one in group)
        if reachable > _total(group):
            budget = sum(one.config.budget_watts for one in group)
            lines.append(
                f"{'the total' if is_total else group[0].rack} cannot go below "
                f"{watts_text(reachable)}, a cut of {percent_text(1 - reachable / budget)}: that "
                f"is {'the least that feedback can hold under ' if regulated else ''}its floors, "
                "static loads and margin. For more, stop jobs or power nodes off"
            )
    if unlimited:
        lines.append(f"not limited, for lack of a power budget: {sentence_list(unlimited)}")
    return lines


def _reachable_watts(target: RackTarget, regulated: Collection[str]) -> int:
    if target.rack not in regulated:
        return target.reachable_watts
    return max(target.watts, ceil(target.config.layout.lowest_budget_watts / (1 + SLACK_RATIO_MAX)))


def _limit_notes(
    session: OperatorSession,
    context: PowerContext,
    targets: Sequence[RackTarget],
    terms: LimitAdded,
) -> Iterator[str]:
    """Say what the limit bounds, and how it combines with the racks' other limits."""
    racks = {one.rack for one in targets}
    if not terms.is_mean:
        if any(one.config.peak_watts for one in targets):
            yield "a limit bounds the caps, so the peak is not used while it applies"
        if racks <= metered_racks(context):
            yield "caps overstate the draw; --mean holds the metered mean and sheds less"
    else:
        yield "the limit bounds each minute's mean; the draw can exceed it for seconds"
        if names := [one.name for one in _unmetered(context) if one.rack in racks]:
            yield f"without a meter reading, {sentence_list(names)} will bound caps instead"
        if any(one.watts < one.reachable_watts for one in targets):
            yield "the limit is below the floors, and holds only if the nodes draw less than those"
    for other in fetch_limits(session.endpoint)["limits"]:
        is_shared = other["state"] not in OVER and racks & other["rack_watts"].keys()
        if is_shared and other.get("is_mean", False) != terms.is_mean:
            yield (
                f"while limit {other['id']} applies too, the one with --mean also bounds the caps, "
                "which sheds more than is shown here"
            )


def _total(targets: Sequence[RackTarget]) -> int:
    return sum(one.watts for one in targets)


def _cells(name: str, budget: int, draw: float | None, watts: int) -> list[str]:
    cut = percent_text(max(0.0, 1 - watts / budget))
    return [name, whole_watts(budget), whole_watts(draw), whole_watts(watts), cut]


def _draw_watts(context: PowerContext, rack: str) -> float | None:
    draws = [node.draw_watts for node in context.machines if node.rack == rack]
    return None if not draws or None in draws else sum(filter(None, draws))


def _parked(session: OperatorSession, context: PowerContext, target: RackTarget) -> str:
    config = target.config
    power = read_rack_power(session.endpoint, target.rack, context.power["rack"])
    known = find_domain(read_domains(power), config.domain_id)
    if known is None:
        return "unknown"
    shared = config.layout.shared_watts(target.watts)
    changes = cap_changes(config, shared, known)
    slots = parked_slots(changes, shared, known)
    names = [context.names.get(one.node_id, one.slot) for one in changes if one.slot in slots]
    return ", ".join(names) or "none"


def _schedule(session: OperatorSession, terms: LimitAdded) -> str:
    (start, seconds, days), ramp = terms.periods[0], terms.ramp_seconds
    delay = start - int(unix_seconds())
    rows = [
        ("from", utc_text(start), f"in {duration(delay)}" if delay > 0 else "now"),
        ("until", utc_text(start + seconds), f"{duration(seconds)} later"),
    ]
    own = session.folder.operator_keys
    is_cut = own is not None and own.operator.window.end_unix_seconds == terms.end_unix_seconds
    if days > 1 or len(terms.periods) > 1:
        rows.append(("daily until", utc_text(terms.end_unix_seconds), "or until it is cancelled"))
    if is_cut:
        rows[-1] = (*rows[-1][:2], "when this key expires")
    if ramp:
        down = "before the start, and " if delay >= ramp else "only "
        rows.append(("ramp", duration(ramp), f"{down}after the end"))
        if 0 < delay < ramp:
            rows[-1] = ("ramp", duration(ramp), "after the end; the start is nearer than that")
    return figures(rows, right=())
