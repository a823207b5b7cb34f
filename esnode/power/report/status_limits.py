"""Describes temporary limits, and decides whether a rack meets the one in force.

A *temporary limit* lowers a power budget for a period, for example during a demand-response event.
It bounds either the sum of the nodes' caps or, with `is_mean`, the mean draw. `compliance` is what
the members' reports prove about their caps. Grade C means that the rack's caps are not known to be
enforced at all.

Each check returns a pair. The first part is True if the limit is met, False if it is not met or not
confirmed, and None if a reading is missing. The second part is the cause; it is empty for True.
"""

from collections.abc import Iterable, Sequence

from cluster.identity.limit_records import TemporaryLimit
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_enforcer import LimitCompliance
from cluster.power.limit_schedule import RackLimit, Window, current_window, last_window, levels
from esnode.base.text import watts_text
from esnode.model.documents.limits import LimitDocument, LimitInForce, LimitList, LimitPhase
from esnode.model.documents.power import DomainStatus, SlotStatus
from esnode.model.power_states import SlotState
from esnode.model.routes.power import LIMITS

OVER = ("ended", "cancelled")
_NAMES_MAX = 4


def describe_limits(limits: Iterable[TemporaryLimit], now: float) -> LimitList:
    """Return the document of `GET /v1/power/limits`."""
    documents = [describe_limit(limit, now) for limit in limits]
    return {"schema": LIMITS.schema, "now_unix_seconds": now, "limits": documents}


def describe_limit(limit: TemporaryLimit, now: float) -> LimitDocument:
    """Describe a limit at a Unix time."""
    terms = limit.terms
    window = current_window(limit, now)
    start, end = window or last_window(limit)
    is_daily = len(terms.periods) > 1 or terms.periods[0].days > 1
    is_cancelled = limit.cancelled_unix_seconds is not None
    return {
        "id": limit.id,
        "state": _phase(limit, window, now),
        "rack_watts": {str(rack): watts for rack, watts in terms.rack_watts},
        "start_unix_seconds": start,
        "end_unix_seconds": end,
        "repeats_until_unix_seconds": (
            terms.end_unix_seconds if is_daily and not is_cancelled else None
        ),
        "ramp_seconds": terms.ramp_seconds,
        "reason": terms.reason,
        "operator": limit.operator_name,
        "is_mean": terms.is_mean,
    }


def _phase(limit: TemporaryLimit, window: Window | None, now: float) -> LimitPhase:
    if window is None:
        return "ended" if limit.cancelled_unix_seconds is None else "cancelled"
    if now < window.start:
        return "scheduled" if now < window.start - limit.terms.ramp_seconds else "ramping-down"
    return "active" if now <= window.end else "recovering"


def limit_in_force(
    limits: Sequence[RackLimit],
    config: DomainConfig,
    domain: DomainStatus,
    compliance: LimitCompliance | None,
    now: float,
    draw_watts: int | None = None,
) -> LimitInForce | None:
    """Return the lowest limit that applies now, and whether it is met; None if none applies.

    Without `compliance`, only the reported caps can prove that a limit is met.

    A limit on the mean is also met if the rack's `draw_watts` is within it, unless that would
    hide an unmet limit on the caps.
    """
    watts_by_id = levels(limits, config.budget_watts, now, now)
    if not watts_by_id:
        return None
    limit_id = min(watts_by_id, key=watts_by_id.__getitem__)
    is_met, cause = check_caps_within_limit(watts_by_id[limit_id], config, domain, compliance)
    if not is_met and any(
        rack_limit.limit.id == limit_id and rack_limit.limit.terms.is_mean for rack_limit in limits
    ):
        is_met, cause = check_draw_within_limit(watts_by_id[limit_id], domain, draw_watts)
        # A higher limit on the caps may apply too; report that one if it is not met. The call
        # recurses only once, because it gets no limit on the mean.
        cap_limits = [rack_limit for rack_limit in limits if not rack_limit.limit.terms.is_mean]
        lowest_cap_limit = limit_in_force(cap_limits, config, domain, compliance, now)
        if lowest_cap_limit and not lowest_cap_limit["is_met"]:
            return lowest_cap_limit
    return {"id": limit_id, "watts": watts_by_id[limit_id], "is_met": is_met, "cause": cause}


def check_caps_within_limit(
    watts: int, config: DomainConfig, domain: DomainStatus, compliance: LimitCompliance | None
) -> tuple[bool | None, str]:
    """Return whether the rack's caps are within `watts` (None if unknown), and why not."""
    lowest = config.layout.lowest_budget_watts
    caps = domain["caps_watts"]
    if watts < lowest:
        return False, f"floors, static loads and margin allow no less than {watts_text(lowest)}"
    if domain["grade"] == "C":
        return False, domain["grade_reason"]

    if compliance is None:
        if caps is None:
            return None, "a node's cap is unknown"
        return (True, "") if caps <= watts else (False, "caps are too high")

    # Low caps are no proof here: a node that has not confirmed the limit may be raising its cap.
    if compliance.is_within(config.layout.shared_watts(watts)):
        return True, ""
    unconfirmed = {node_id.hex() for node_id in compliance.unconfirmed}
    names = [_unconfirmed(slot) for slot in domain["slots"] if slot["node_id"] in unconfirmed]
    if not names:
        return False, "caps are still settling"
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return False, f"not confirmed by {', '.join(names[:_NAMES_MAX])}{more}"


def check_draw_within_limit(
    watts: int, domain: DomainStatus, draw_watts: int | None
) -> tuple[bool | None, str]:
    """Return whether the rack's draw is held within `watts` (None if unknown), and why not."""
    if domain["grade"] == "C":
        return False, domain["grade_reason"]
    if draw_watts is None:
        return None, "a node's draw is unknown"
    if draw_watts <= watts:
        return True, ""
    return False, "the rack draws more than the limit; if that lasts, stop jobs or fix node meters"


def _unconfirmed(slot: SlotStatus) -> str:
    """Name a node that has not confirmed a limit, with the likely reason."""
    name = slot["node"] or slot["slot"]
    if slot["state"] != SlotState.ENFORCING:
        return f"{name} ({slot['state']})"
    return name
