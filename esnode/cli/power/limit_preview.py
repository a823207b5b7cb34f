"""The preview of `esnode power limit add`.

A `RackTarget` is one rack or domain with its watts under the temporary limit. A limit with
`is_mean` bounds each minute's mean draw, and any other bounds the sum of the caps.

Terms:

- A domain's `holders` are its members: the nodes that hold shares of its budget.
"""

from collections.abc import Sequence

from cluster.identity.limit_records import LimitAdded
from esnode.base.clock import unix_seconds
from esnode.base.text import duration, number, precise_percent_text
from esnode.base.times import utc_text
from esnode.cli.power.text import figures
from esnode.model.domain_draw import complete_watts
from esnode.power.budgets.budgets import cap_changes, parked_slots
from esnode.power.budgets.inventory import find_domain, read_domains
from esnode.power.curtailment.plan import RackTarget
from esnode.sdk.base.context import PowerContext, read_domain_power, read_rack_power
from esnode.sdk.base.session import Session
from esnode.sdk.curtailment.limit_warnings import limit_notes, total_watts
from esnode.sdk.previews.other_bounds import read_other_bounds
from esnode.sdk.previews.slowdown import preview_limit_slowdown
from esnode.views.text.power.slowdown import limit_cells, other_bounds_lines
from esnode.views.text.text import table


def preview_limit(
    session: Session,
    context: PowerContext,
    targets: Sequence[RackTarget],
    terms: LimitAdded,
    *,
    predicts: bool,
    remarks: Sequence[str] | None = None,
) -> str:
    """Show each rack's limit and the schedule.

    With `predicts`, also read the nodes' demand and predict the slowdown, which takes time.
    `remarks` are the notes of an existing plan. With None, `limit_notes` is called to get them.
    """
    headings = ["RACK", "BUDGET", "DRAWS NOW", "LIMIT", "CUT"]
    draws = [_draw_watts(session, context, target, may_ask=predicts) for target in targets]
    rows = [
        _cells(target.rack, target.config.budget_watts, draw, target.watts)
        for target, draw in zip(targets, draws, strict=True)
    ]
    record_warnings: list[str] = []
    if predicts:
        headings += ["WATTS PER GPU", "SLOWDOWN", "PARKED"]
        for row, target in zip(rows, targets, strict=True):
            preview = preview_limit_slowdown(
                session.endpoint,
                context.machines,
                target.config,
                target.watts,
                is_mean=terms.is_mean,
            )
            cells, warnings = limit_cells(preview), preview.notes
            row += cells
            record_warnings += warnings
            row.append("none" if terms.is_mean else _parked(session, context, target))

    # The total draw is unknown if that of any rack is. The filter only narrows the type.
    total_budget_watts = sum(target.config.budget_watts for target in targets)
    total_limit_watts = total_watts(targets)
    draw = None if None in draws else sum(filter(None, draws))
    if len(rows) > 1:
        # `_cells` fills the first five columns. The prediction's columns have no total.
        rows.append(
            _cells("total", total_budget_watts, draw, total_limit_watts)
            + [""] * (len(headings) - 5)
        )

    notes = record_warnings[:1]  # the advice is the same for every rack
    if total_limit_watts >= total_budget_watts:
        notes.append("the limit is not below the budget")
    elif draw is not None and draw <= total_limit_watts:
        risk = (
            "work slows if the draw rises"
            if terms.is_mean
            else "busy GPUs can still slow sharply: it bounds the nodes' caps, and allows no peak"
        )
        notes.append(f"the present draw is within this limit, but {risk}")
    if not predicts:
        notes.append("--yes cuts without waiting to predict the slowdown; --dry-run shows it")
    notes += limit_notes(session, context, targets, terms) if remarks is None else remarks

    # The paragraphs are the title, the table, the schedule and the notes.
    paragraphs = [f"TEMPORARY LIMIT: {terms.reason}", table(headings, rows, right=(1, 2, 3, 4))]
    if predicts:
        # The prediction in the table considers this limit alone, so name what else applies.
        bounds = read_other_bounds(
            context,
            [target.config for target in targets],
            includes_fallback=terms.is_lost_feed,
        )
        paragraphs[-1] = "\n".join((paragraphs[-1], *other_bounds_lines(bounds)))
    paragraphs += [_schedule(session, terms), "\n".join(f"note: {note}" for note in notes)]
    return "\n\n".join(filter(None, paragraphs))


def _cells(name: str, budget: int, draw: float | None, watts: int) -> list[str]:
    cut = precise_percent_text(max(0.0, 1 - watts / budget))
    return [name, number(budget), number(draw), number(watts), cut]


def _draw_watts(
    session: Session, context: PowerContext, target: RackTarget, *, may_ask: bool
) -> int | None:
    """Return the target's whole draw; None if that is unknown.

    Only with `may_ask` are other racks read, because that could delay a cut.
    """
    domain_id = target.config.domain_id
    domains = context.power["currencies"]
    if may_ask and all(domain["currency"] != domain_id for domain in domains):
        domains = read_domain_power(session, context, domain_id)["currencies"]
    domain = next((domain for domain in domains if domain["currency"] == domain_id), None)
    return None if domain is None else complete_watts(domain["total_draw"])


def _parked(session: Session, context: PowerContext, target: RackTarget) -> str:
    """Name the nodes that the limit would park."""
    config = target.config
    power = read_rack_power(session.endpoint, target.rack, context.power["rack"])
    domain = find_domain(read_domains(power), config.domain_id)
    if domain is None:
        return "unknown"
    shared = config.layout.shared_watts(target.watts)
    changes = cap_changes(config, shared, domain)
    slots = parked_slots(changes, shared, domain)
    names = [
        context.names.get(change.node_id, change.slot) for change in changes if change.slot in slots
    ]
    return ", ".join(names) or "none"


def _schedule(session: Session, terms: LimitAdded) -> str:
    start, seconds, days = terms.periods[0]
    ramp = terms.ramp_seconds
    delay = start - int(unix_seconds())
    rows = [
        ("from", utc_text(start), f"in {duration(delay)}" if delay > 0 else "now"),
        ("until", utc_text(start + seconds), f"{duration(seconds)} later"),
    ]
    keys = session.keys.operator_keys
    ends_with_key = (
        keys is not None and keys.operator.window.end_unix_seconds == terms.end_unix_seconds
    )
    if days > 1 or len(terms.periods) > 1:
        rows.append(("daily until", utc_text(terms.end_unix_seconds), "or until it is cancelled"))
    if ends_with_key:
        label, time, _ = rows[-1]
        rows[-1] = (label, time, "when this key expires")
    if ramp:
        if delay >= ramp:
            when = "before the start, and after the end"
        elif delay > 0:
            when = "after the end; the start is nearer than that"
        else:
            when = "only after the end"
        rows.append(("ramp", duration(ramp), when))
    return figures(rows, right=())
