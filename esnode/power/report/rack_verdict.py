"""Computes a rack's verdict. Views only format it.

The *verdict* says how well the rack is protected, what it draws, and how its work fares. It comes
from the nodes' reports if they were read, and otherwise from the rack's gossiped summary.

A `DomainStatus` is the status document of one power budget, with a *slot* for each load. A *static*
slot is charged its `floor_watts` and never capped. Grade C means that the budget is not enforced.
In *shadow* mode, the agents only observe.
"""

from collections.abc import Sequence
from typing import cast

from cluster.base.members import PRESUMED_UP_STATES, MemberState
from cluster.power.domain_ids import domain_argument
from cluster.power.feeds import FALLBACK_ID
from cluster.status.model import RackBudgetSummary, RackState, count_of
from cluster.status.unmet import UnmetKind
from cluster.status.work import NamedJob, WorkDigest, add_work
from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.verdict import (
    Protection,
    RackVerdict,
    VerdictJob,
    VerdictPower,
    VerdictPrediction,
    VerdictWork,
)
from esnode.model.domain_draw import bound_of, exceeded_bound
from esnode.power.report.cause import cause_in
from esnode.power.report.verdict import bound_problem, unmet_faults
from esnode.power.unmet.kinds import TRAITS, weakens_protection
from esnode.power.unmet.rack import severity_of, summary_text


def verdict_of_domain(domain: DomainStatus, work: VerdictWork) -> RackVerdict:
    """Return a rack's verdict from the reports of its nodes."""
    draw = domain["total_draw"]
    protection, reason = _protection(domain)
    limit = domain.get("limit")
    # Without caps, nothing keeps watts free for new load.
    headroom = None if domain.get("is_shadow") else domain.get("headroom")
    verdict: VerdictPower = {
        "protection": protection,
        "reason": reason,
        "budget_watts": domain["budget_watts"],
        "peak_watts": domain.get("peak_watts"),
        "limit_watts": limit["watts"] if limit else None,
        "is_fallback": limit is not None and limit["id"] == FALLBACK_ID,
        "draw_watts": draw["watts"],
        "highest_draw_watts": draw.get("highest_watts"),
        "is_draw_complete": draw["is_complete"],
        "is_draw_estimated": draw["is_estimated"],
        "headroom_watts": draw["headroom_watts"],
        "is_headroom_upper_bound": draw["is_headroom_upper_bound"],
        "caps_watts": domain["caps_watts"],
        "usable_watts": headroom["usable_watts"] if headroom else None,
        "unmet_conditions": [
            {
                "kind": unmet["kind"],
                "severity": unmet["severity"],
                "problem": unmet["problem"],
                "text": unmet["text"],
            }
            for unmet in domain.get("unmet_conditions") or ()
        ],
    }
    if absent := domain.get("absent_nodes"):
        verdict["absent_nodes"] = absent
    if cause := cause_in(domain):
        verdict["cause"] = cause
    if protection == "enforced" and "coverage" in domain:
        verdict["coverage"] = domain["coverage"]
        if "coverage_parts" in domain:
            verdict["coverage_parts"] = domain["coverage_parts"]
    if "relies_on" in domain:
        verdict["relies_on"] = domain["relies_on"]
    return _with_work(verdict, work)


def _with_work(verdict: VerdictPower, work: VerdictWork) -> RackVerdict:
    return cast("RackVerdict", {**verdict, **work})


def _protection(domain: DomainStatus) -> tuple[Protection, str]:
    """Return the worst state that applies to the rack's protection, and the reason."""
    if domain.get("is_shadow"):
        return "shadow", ""
    if domain["grade"] == "C":
        return "not_enforced", domain["grade_detail"]
    # Confirmed caps do not bound a node that ignores them, or a load that nobody declared.
    draw_watts = domain["total_draw"]["watts"]
    if bound := exceeded_bound(draw_watts, domain["budget_watts"], domain.get("peak_watts")):
        return "overloaded", f"the rack draws more than its {bound}"
    if overload := _overloaded_circuit(domain):
        return "overloaded", overload
    faults = [fault for fault in unmet_faults(domain) if weakens_protection(fault["kind"])]
    for fault in faults:
        if fault["kind"] == UnmetKind.ABOVE_RATING:
            return "above_rating", "; ".join(fault["details"])
    if problem := bound_problem(domain):
        return "partly_enforced", problem
    if faults:
        return "partly_enforced", faults[0]["problem"]
    return "enforced", domain["grade_detail"]


def _overloaded_circuit(domain: DomainStatus) -> str:
    for meter in domain.get("currents", ()):
        for one in meter["circuits"]:
            if one["rating_amperes"] and (one["amperes"] or 0) > one["rating_amperes"]:
                return f"{one['circuit']} of {meter['meter']} carries more than its rating"
    return ""


def verdict_of_summary(
    rack: RackState,
    domain: DomainSummary | None,
    work: VerdictWork,
    *,
    has_budget: bool,
    static_watts: int = 0,
) -> RackVerdict:
    """Return the verdict on a rack that has no budget, or whose nodes were not read.

    `domain` is the rack's all-clear. A grade alone does not show that limits and peaks hold.

    `work` is the rack's digest of jobs, which is passed through. `static_watts` are the loads
    without an agent, which a summary omits.
    """
    power = rack.power
    live_count = sum(count_of(rack.counts, state) for state in PRESUMED_UP_STATES)
    draw = rack.power_draw_watts
    verdict: VerdictPower = {
        "protection": "no_budget",
        "reason": "",
        "budget_watts": _whole(power.budget_watts),
        "peak_watts": _whole(power.peak_watts),
        "limit_watts": None,
        "draw_watts": None if draw.value is None else round(draw.value) + static_watts,
        "is_draw_complete": draw.known_count
        >= live_count + count_of(rack.counts, MemberState.FAILED),
        "is_draw_estimated": draw.is_estimated or static_watts > 0,
        "caps_watts": None,
        "usable_watts": None,
        "unmet_conditions": [
            {
                "kind": unmet.kind,
                "severity": severity_of(is_fault=unmet.is_fault),
                "problem": TRAITS[unmet.kind].problem if unmet.kind in TRAITS else unmet.kind,
                "text": summary_text(unmet, rack.rack),
            }
            for unmet in power.unmet
        ],
    }

    # The verdict above is that of a rack without a budget. Correct it if the rack has one.
    if domain is not None:
        verdict["protection"] = "enforced"
        verdict["budget_watts"] = domain["budget_watts"]
        verdict["peak_watts"] = domain["peak_watts"]
        verdict["limit_watts"] = domain["limit_watts"]
        verdict["draw_watts"] = domain["draw_watts"]
        verdict["is_draw_complete"] = domain["is_draw_complete"]
        verdict["caps_watts"] = domain["caps_watts"]
        if any(unmet.kind == UnmetKind.ABOVE_RATING for unmet in power.unmet):
            verdict["protection"] = "above_rating"
            verdict["reason"] = TRAITS[UnmetKind.ABOVE_RATING].problem
        elif any(unmet.is_fault and weakens_protection(unmet.kind) for unmet in power.unmet):
            verdict["protection"] = "partly_enforced"
            verdict["reason"] = "a condition of the guarantee is not met"
    elif has_budget and live_count and power.is_shadow:
        verdict["protection"] = "shadow"
    elif has_budget and live_count and power.grade == "C":
        verdict["protection"] = "not_enforced"
        verdict["reason"] = f"see `esnode power status {domain_argument(rack.rack)}`"
    elif has_budget:
        verdict["protection"] = "unknown"
        verdict["reason"] = "none of the rack's nodes answered"
    if not live_count or verdict["protection"] == "unknown":
        verdict["draw_watts"] = None  # the last summary would look current
        verdict["is_draw_complete"] = False
    bound_watts = bound_of(verdict)
    if bound_watts is not None and verdict["draw_watts"] is not None:
        verdict["headroom_watts"] = bound_watts - verdict["draw_watts"]
    return with_prediction(_with_work(verdict, work), power)


def with_prediction(verdict: RackVerdict, power: RackBudgetSummary) -> RackVerdict:
    """Add what another rack in shadow mode has predicted for itself."""
    lowest_watts, highest_watts = power.predicted_cap_min_watts, power.predicted_cap_max_watts
    if verdict["protection"] != "shadow" or not (lowest_watts and highest_watts):
        return verdict
    prediction: VerdictPrediction = {
        "slowdown_ratio": power.predicted_slowdown_ratio,
        "lowest_cap_watts": round(lowest_watts),
        "highest_cap_watts": round(highest_watts),
    }
    return {**verdict, "prediction": prediction}


def work_of_nodes(nodes: Sequence[tuple[str, WorkDigest | None]]) -> VerdictWork:
    """Add the digests of a rack's nodes, by name. None stands for a silent or older node."""
    known = [digest.on_node(name) for name, digest in sorted(nodes, key=_node_name) if digest]
    return describe_work(add_work(known) if known else None, is_complete=len(known) == len(nodes))


def describe_work(work: WorkDigest | None, *, is_complete: bool) -> VerdictWork:
    """Return a rack's digest as JSON."""
    speed = work.lowest_speed_percent if work else None
    return {
        "capped_job_count": work.capped_job_count if work else None,
        "worst_slowdown_ratio": None if speed is None else (100 - speed) / 100,
        "is_slowdown_measured": work is not None and work.is_speed_measured,
        "slowest_job": _describe_job(work.slowest_job if work else None),
        "limited_by": (work.limited_by or None) if work else None,
        "throttled_job_count": work.throttled_job_count if work else None,
        "unused_gpu_count": work.unused_gpu_count if work else None,
        "longest_unused_seconds": work.longest_unused_seconds if work else None,
        "longest_unused_job": _describe_job(work.longest_unused_job if work else None),
        "is_work_complete": is_complete and work is not None,
    }


def _describe_job(job: NamedJob | None) -> VerdictJob | None:
    return None if job is None else {"name": job.name, "user": job.user, "node": job.node}


def _node_name(node: tuple[str, WorkDigest | None]) -> str:
    name, _ = node
    return name


def _whole(watts: float | None) -> int | None:
    return None if watts is None else round(watts)
