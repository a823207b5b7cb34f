"""The answers at the top of a page, from the verdicts of one or more racks.

A rack's *verdict* is part of the cluster status. Its `protection` says whether the rack's power
budget is enforced. The verdict also counts the jobs that power limits slow down, and the GPUs that
jobs occupy without using them.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.verdict import RackVerdict
from esnode.views.text.cluster_text import long_watts
from esnode.views.text.power.cause import absence_remedy, down_text
from esnode.views.text.power.verdict import (
    capping_text,
    is_slowest_throttled,
    prediction_text,
    protection_counts,
    protection_level,
)

_PROBLEMS = {
    "overloaded": "overloaded",
    "not_enforced": "not protected",
    "above_rating": "budgeted above a breaker's rating",
    "partly_enforced": "only partly protected",
    "unknown": "not answering",
    "shadow": "in shadow mode",
    "no_budget": "without a power budget",
}
"""The words for each `protection` other than ``enforced``, worst first."""


class Headline(NamedTuple):
    """The answer at the top of a page."""

    level: str
    text: str
    detail: str


def rack_headline(
    verdicts: Mapping[str, RackVerdict],
    domains_above: Callable[[str], Sequence[DomainSummary]] = lambda rack: (),
) -> Headline:
    """Say in one sentence whether the racks are protected. The worst verdict decides."""
    protections = [verdict["protection"] for verdict in verdicts.values()]
    worst = next((protection for protection in _PROBLEMS if protection in protections), "enforced")
    worst_racks = [name for name, verdict in verdicts.items() if verdict["protection"] == worst]
    first_worst_verdict = verdicts[worst_racks[0]]

    if len(worst_racks) == 1:
        subject = f"Rack {worst_racks[0]} is"
    elif len(worst_racks) == len(verdicts):
        subject = (
            "Both racks are" if len(worst_racks) == 2 else f"All {len(worst_racks):,} racks are"
        )
    else:
        subject = f"{len(worst_racks):,} of {len(verdicts):,} racks are"
    if len(verdicts) == 1:
        detail = _meaning(worst_racks[0], first_worst_verdict, domains_above(worst_racks[0]))
    else:
        detail = f"{protection_counts(verdicts.values())}."
        if "shadow" in protections:
            detail += " In shadow mode, nothing is enforced."

    if worst == "no_budget":
        subject_without_verb = subject.rpartition(" ")[0]
        verb = "has" if len(worst_racks) == 1 else "have"
        text = f"{subject_without_verb} {verb} no power budget"
    else:
        text = f"{subject} {_PROBLEMS.get(worst, 'protected')}"
    if worst == "enforced" and (limits := _limits_text(verdicts)):
        text += limits
    level = protection_level(first_worst_verdict)
    # The caps of a silent node still hold, but its jobs and its watts are lost until someone acts.
    absent = [node for verdict in verdicts.values() for node in verdict.get("absent_nodes", ())]
    if absent and worst == "enforced":
        return Headline("warning", f"{text}, but {down_text(absent)}", absence_remedy(absent))
    unmet = [
        f"Rack {name}: {condition['problem']}."
        for name, verdict in verdicts.items()
        for condition in verdict["unmet_conditions"]
        if condition["severity"] != "info"
    ]
    if unmet and worst == "enforced":
        return Headline("warning", f"{text}, but a condition of the guarantee is not met", unmet[0])
    return Headline(level, text, detail)


def _limits_text(verdicts: Mapping[str, RackVerdict]) -> str:
    """Say that racks have less than their budgets now; empty if none has."""
    limited = [verdict for verdict in verdicts.values() if verdict.get("limit_watts")]
    if not limited:
        return ""
    kind = "a fallback" if any(one.get("is_fallback") for one in limited) else "a temporary limit"
    if len(verdicts) == 1:
        return f", under {kind} of {long_watts(limited[0]['limit_watts'])}"
    return f", {len(limited):,} under {kind}"


def _meaning(rack: str, verdict: RackVerdict, above: Sequence[DomainSummary]) -> str:
    reason = verdict["reason"] and f"{verdict['reason'][:1].upper()}{verdict['reason'][1:]}."
    match verdict["protection"]:
        case "enforced" if verdict["peak_watts"]:
            return f"Caps stay within the peak, and each minute's mean within the budget. {reason}"
        case "enforced":
            return f"Caps stay within the budget. {reason}"
        case "above_rating":  # the reason begins with a name, whose case must stay
            return f"The breaker can trip: {verdict['reason']}."
        case "shadow":
            predicted = prediction_text(verdict)
            return (
                f"The budget is not enforced{predicted and ': '}{predicted}. "
                "`esnode power capacity` shows what a larger budget or a peak would change."
            )
        case "no_budget":
            return f"{_shared_bounds_text(above)} Run `esnode power budget set {rack} WATTS`."
        case _:
            return reason


def _shared_bounds_text(above: Sequence[DomainSummary]) -> str:
    """Say what bounds a rack that has no budget of its own."""
    if not (enforced := [domain["id"] for domain in above if domain["grade"] != "C"]):
        return "No enforced budget bounds its draw."
    return (
        f"Only the budget of {' and '.join(enforced)} bounds its draw, so the rack's own breaker "
        "is not protected."
    )


class Work(NamedTuple):
    """The slowest job and the unused GPUs. A count of None is unknown."""

    capped_count: int | None
    throttled_count: int | None
    slowdown_ratio: float | None
    is_measured: bool
    slowest_job: Mapping[str, Any] | None
    cause: str
    is_throttled: bool
    """Whether heat or the hardware slows the slowest job."""
    unused_count: int | None
    unused_seconds: int | None
    unused_job: Mapping[str, Any] | None
    is_complete: bool
    slowest_rack: str
    unused_rack: str
    predicted_slowdown_ratio: float | None
    """The highest that a rack in shadow mode predicts."""
    predicting_rack: str


def work_of(
    verdicts: Mapping[str, RackVerdict],
    binding_domain: Callable[[str], DomainSummary | None] = lambda rack: None,
) -> Work:
    """Add the counts of the racks, and keep their worst jobs."""

    def total(counts: list[int | None]) -> int | None:
        known = [count for count in counts if count is not None]
        return sum(known) if known else None

    slowest = max(verdicts, key=lambda rack: verdicts[rack]["worst_slowdown_ratio"] or 0.0)
    longest = max(verdicts, key=lambda rack: verdicts[rack]["longest_unused_seconds"] or 0)
    predicted = {
        rack: ratio
        for rack, verdict in verdicts.items()
        if "prediction" in verdict
        and (ratio := verdict["prediction"]["slowdown_ratio"]) is not None
    }
    return Work(
        predicted_slowdown_ratio=max(predicted.values(), default=None),
        predicting_rack=max(predicted, key=predicted.__getitem__, default=""),
        capped_count=total([verdict["capped_job_count"] for verdict in verdicts.values()]),
        throttled_count=total([verdict["throttled_job_count"] for verdict in verdicts.values()]),
        slowdown_ratio=verdicts[slowest]["worst_slowdown_ratio"],
        is_measured=verdicts[slowest]["is_slowdown_measured"],
        slowest_job=verdicts[slowest]["slowest_job"],
        cause=capping_text(verdicts[slowest], binding_domain(slowest)),
        is_throttled=is_slowest_throttled(verdicts[slowest]),
        unused_count=total([verdict["unused_gpu_count"] for verdict in verdicts.values()]),
        unused_seconds=verdicts[longest]["longest_unused_seconds"],
        unused_job=verdicts[longest]["longest_unused_job"],
        is_complete=all(verdict["is_work_complete"] for verdict in verdicts.values()),
        slowest_rack=slowest,
        unused_rack=longest,
    )
