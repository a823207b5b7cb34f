"""Rows, feeds and other domains above racks, in the cluster status document.

A domain is anything with a power budget. Its entry in the power status has its ID under the legacy
key `currency`.
"""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

from cluster.power.declarations import Declaration, leaves_of
from cluster.power.domain_ids import domain_argument
from cluster.power.feeds import FALLBACK_ID
from cluster.power.units import PowerDomainId
from esnode.model.documents.cluster import ClusterStatus, DomainSummary
from esnode.model.documents.power import DomainStatus
from esnode.model.domain_draw import bound_in_force, bound_of
from esnode.model.totals import sum_if_complete
from esnode.power.report.verdict import domain_problem


def domain_draw_watts(domain: DomainStatus) -> int | None:
    """Return the metered draw, or else that of the reporting nodes plus the static loads."""
    return domain["total_draw"]["watts"]


def domain_summary(domain: DomainStatus, cuts: Mapping[PowerDomainId, int]) -> DomainSummary:
    """Return a domain's totals, without its slots."""
    limit = domain.get("limit")
    draw = domain["total_draw"]
    before_cut = cuts.get(PowerDomainId(domain["currency"]), 0)
    return {
        "id": domain["currency"],
        "racks": domain.get("racks", [domain_argument(domain["currency"])]),
        "budget_watts": domain["budget_watts"],
        "peak_watts": domain["peak_watts"],
        "limit_watts": limit["watts"] if limit else None,
        "is_fallback": limit is not None and limit["id"] == FALLBACK_ID,
        "draw_watts": draw["watts"],
        "highest_draw_watts": draw.get("highest_watts"),
        "is_draw_complete": draw["is_complete"],
        "is_draw_estimated": draw["is_estimated"],
        "caps_watts": domain["caps_watts"],
        "grade": domain["grade"],
        "is_binding": domain["is_binding"],
        "is_shadow": domain["is_shadow"],
        "grade_detail": domain.get("grade_detail", ""),
        "problem": domain_problem(domain),
        "cut_from_watts": before_cut if before_cut > domain["budget_watts"] else None,
    }


def divided_summaries(
    divided: dict[PowerDomainId, Declaration], summaries: Iterable[DomainSummary]
) -> list[DomainSummary]:
    """Return each divided domain as the sum of its parts. It has grade C if they exceed it."""
    by_id = {summary["id"]: summary for summary in summaries}

    def summarize(whole: Declaration) -> DomainSummary:
        # The parts may be divided too, so take the undivided domains at the bottom.
        leaves = leaves_of(whole.domain_id, divided)
        parts = [by_id[leaf] for leaf in leaves if leaf in by_id]
        has_all_parts = len(parts) == len(leaves)
        draws = [part["draw_watts"] for part in parts if part["draw_watts"] is not None]
        caps = sum_if_complete([part["caps_watts"] for part in parts]) if has_all_parts else None
        budgets_watts = sum(part["budget_watts"] for part in parts)
        peaks_watts = sum(part["peak_watts"] or part["budget_watts"] for part in parts)
        parts_fit = budgets_watts <= whole.budget_watts and peaks_watts <= whole.limit_watts
        is_bounded = has_all_parts and parts_fit
        # Grades are letters, so the highest is the worst.
        worst_grade = max((part["grade"] for part in parts), default="C")
        unprotected = [part for part in parts if part["grade"] == "C"]
        is_only_shadow = bool(unprotected) and all(part["is_shadow"] for part in unprotected)
        return {
            "id": whole.domain_id,
            "racks": sorted({rack for part in parts for rack in part["racks"]}),
            "budget_watts": whole.budget_watts,
            "peak_watts": whole.peak_watts,
            "limit_watts": None,
            "draw_watts": sum(draws) if draws else None,
            "highest_draw_watts": _highest_watts(parts) if has_all_parts else None,
            "is_draw_complete": has_all_parts and all(part["is_draw_complete"] for part in parts),
            "is_draw_estimated": any(part.get("is_draw_estimated") for part in parts),
            "caps_watts": None if caps is None else round(caps),
            "grade": worst_grade if is_bounded else "C",
            "is_binding": False,
            "is_shadow": is_bounded and is_only_shadow,
            "problem": "" if parts_fit else "the budgets of its parts exceed its own",
            "parts": list(whole.parts),
        }

    return list(map(summarize, divided.values()))


def _highest_watts(parts: Sequence[DomainSummary]) -> int | None:
    watts = [
        part["draw_watts"] if part["is_draw_complete"] else part.get("highest_draw_watts")
        for part in parts
    ]
    is_needed = not all(part["is_draw_complete"] for part in parts)
    return sum(filter(None, watts)) if is_needed and None not in watts else None


def usable_watts(rack: str, own_watts: int | None, domains: Sequence[DomainStatus]) -> int | None:
    """Return what new load in a rack can use, given what the rack itself has unclaimed."""
    parts = [own_watts]
    parts += [
        headroom["usable_watts"] if (headroom := domain.get("headroom")) else None
        for domain in domains
        if rack in domain["racks"]
    ]
    known = [watts for watts in parts if watts is not None]
    return min(known) if len(known) == len(parts) else None


def cluster_limit_watts(cluster: ClusterStatus) -> int | None:
    """Return what the cluster may draw, if limits or fallbacks leave less than its budgets do."""
    verdicts = {rack["id"]: rack["verdict"] for rack in cluster["racks"]}
    domains = [domain for domain in cluster.get("domains", ()) if not domain.get("parts")]
    if not any(totals["limit_watts"] for totals in (*verdicts.values(), *domains)):
        return None
    racks = {rack: bound_of(verdict) for rack, verdict in verdicts.items()}
    limited: list[DomainSummary] = [
        {**domain, "budget_watts": bound_in_force(domain["budget_watts"], domain["limit_watts"])}
        for domain in domains
    ]
    watts = binding_budget_watts(racks, limited) or sum_if_complete(list(racks.values()))
    budget_watts = cluster["cluster"]["power"]["budget_watts"]["value"]
    return round(watts) if watts and budget_watts and watts < budget_watts else None


def binding_budget_watts(
    racks: Mapping[str, float | None], domains: Sequence[DomainStatus | DomainSummary]
) -> float | None:
    """Return what the cluster may draw, if its domains allow less than the sum of its racks.

    Domains may overlap, so this is the lowest of several covers of the racks: those that start
    with each domain, and then add disjoint domains of its size or smaller.
    """
    # A rack without a budget may draw any amount.
    rack_budgets = {rack: inf if watts is None else watts for rack, watts in racks.items()}
    largest_first = sorted(
        (domain for domain in domains if domain["racks"]), key=lambda domain: -len(domain["racks"])
    )

    totals = []
    for first in largest_first:
        uncovered = dict(rack_budgets)
        covered_watts = 0.0
        not_larger = [
            domain for domain in largest_first if len(domain["racks"]) <= len(first["racks"])
        ]
        for domain in (first, *not_larger):
            inside = [rack for rack in domain["racks"] if rack in rack_budgets]
            if inside and all(rack in uncovered for rack in inside):
                # The racks of a domain may draw the lower of its budget and the sum of their own.
                racks_watts = sum(uncovered.pop(rack) for rack in inside)
                covered_watts += min(domain["budget_watts"], racks_watts)
        totals.append(covered_watts + sum(uncovered.values()))
    lowest = min(totals, default=inf)
    return lowest if lowest < sum(rack_budgets.values()) else None
