"""Text for temporary power limits, shared by the CLI and the console.

A temporary limit holds racks below their budgets for a period. A *strict* limit bounds the sum of
the nodes' caps, and a *mean* limit bounds each minute's mean draw. A rack's entry in the power
status has its ID under the legacy key `currency`.
"""

from collections.abc import Sequence

from cluster.power.domain_ids import domain_argument
from esnode.base.text import duration
from esnode.base.times import utc_text
from esnode.model.documents.limits import LimitDocument
from esnode.model.documents.power import DomainStatus
from esnode.views.text.cluster_text import cell_text, long_watts
from esnode.views.text.text import table

_VERDICTS = {True: "met", False: "NOT MET", None: "unconfirmed"}
_RACKS_SHOWN_MAX = 3


def limit_table(limits: Sequence[LimitDocument]) -> str:
    """Render one row per limit."""
    rows = [
        [
            limit["id"],
            limit["state"] + (" (NOT enforced)" if limit.get("unenforced_racks") else ""),
            _racks(list(limit["rack_watts"])),
            long_watts(sum(limit["rack_watts"].values()))
            + (" mean" if limit.get("is_mean") else ""),
            utc_text(limit["start_unix_seconds"]),
            duration(limit["end_unix_seconds"] - limit["start_unix_seconds"])
            + (" daily" if limit["repeats_until_unix_seconds"] else ""),
            cell_text(limit["operator"]),
            cell_text(limit["reason"]),
        ]
        for limit in limits
    ]
    return table(["ID", "STATE", "RACKS", "LIMIT", "FROM", "FOR", "BY", "REASON"], rows, right=(3,))


def _racks(names: Sequence[str]) -> str:
    return cell_text(",".join(names)) if len(names) <= _RACKS_SHOWN_MAX else f"{len(names)} racks"


def limit_facts(domain: DomainStatus) -> list[tuple[str, int, str]]:
    """Return a label, watts and a comment for each active or coming limit of a rack."""
    rack = domain_argument(domain["currency"])
    in_force = domain.get("limit")
    facts = []
    limits = domain.get("limits") or ()
    has_strict = any(limit["state"] != "scheduled" and not limit.get("is_mean") for limit in limits)
    for limit in limits:
        watts = limit["rack_watts"][rack]
        state = limit["state"]
        start = utc_text(limit["start_unix_seconds"])
        end = utc_text(limit["end_unix_seconds"])
        label, when = {
            "scheduled": ("next limit", f"from {start}"),
            "ramping-down": ("limit", f"ramping down to {long_watts(watts)} by {start}"),
            "recovering": ("limit", f"ended at {end}; recovering from {long_watts(watts)}"),
        }.get(state, ("limit", f"until {end}"))
        # The limit in force shows whether it is met, and its present level during a ramp.
        if in_force and limit["id"] == in_force["id"]:
            verdict = _VERDICTS[in_force["is_met"]]
            cause = f" ({in_force['cause']})" if in_force["cause"] else ""
            watts = in_force["watts"]
            when = f"{verdict}{cause}, {when}"
        if limit.get("is_mean"):
            bound = "the caps, beside a strict limit" if has_strict else "each minute's mean"
            when = f"bounds {bound}; {when}"
        facts.append((label, watts, cell_text(f"{when}: {limit['reason']} [{limit['id']}]")))

    if fallback := domain.get("fallback"):
        status = f"lifted while {', '.join(fallback['feeds'])} work"
        if fallback["is_active"]:
            status = f"ACTIVE, {_VERDICTS[fallback['is_met']]}"
        bound = "reactive, no guarantee"
        if peak_watts := fallback.get("peak_watts"):
            verb = "bounds" if fallback["is_active"] else "would bound"
            bound = f"{verb} each minute's mean, and the caps by {long_watts(peak_watts)}"
        facts.append(("fallback", fallback["watts"], cell_text(f"{status}; {bound}")))
    return sorted(facts)
