"""Rows, feeds and other domains above racks, in the cluster status document."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

from cluster.rack.declarations import Declaration, leaves_of
from cluster.rack.domain_ids import domain_argument
from cluster.rack.units import PowerDomainId
from esnode.power.report._rack_verdict import is_draw_complete, whole_draw_watts
from esnode.power.report._verdict import domain_problem
from esnode.readings.schemas.cluster import DomainSummary
from esnode.readings.schemas.power import DomainStatus
from esnode.readings.totals import sum_if_complete


def domain_draw_watts(domain: DomainStatus) -> int | None:
    """Return the metered draw, or else that of the reporting nodes plus the static loads."""
    return whole_draw_watts(domain)


def domain_summary(domain: DomainStatus, cuts: Mapping[PowerDomainId, int]) -> DomainSummary:
    """Return a domain's totals, without its slots."""
    limit, before_cut = domain.get("limit"), cuts.get(PowerDomainId(domain["currency"]), 0)
    return {
        "id": domain["currency"],
        "racks": domain.get("racks", [domain_argument(domain["currency"])]),
        "budget_watts": domain["budget_watts"],
        "peak_watts": domain["peak_watts"],
        "limit_watts": limit["watts"] if limit else None,
        "draw_watts": domain_draw_watts(domain),
        "is_draw_complete": is_draw_complete(domain),
        "caps_watts": domain["caps_watts"],
        "grade": domain["grade"],
        "is_binding": domain["is_binding"],
        "is_shadow": domain["is_shadow"],
        "problem": domain_problem(domain),
        "cut_from_watts": before_cut if before_cut > domain["budget_watts"] else None,
    }


def divided_summaries(
    divided: dict[PowerDomainId, Declaration], summaries: Iterable[DomainSummary]
) -> list[DomainSummary]:
    """Return each divided domain as the sum of its ledgers. It has grade C if they exceed it."""
    known = {one["id"]: one for one in summaries}

    def summary(whole: Declaration) -> DomainSummary:
        leaves = leaves_of(whole.domain_id, divided)
        parts = [known[one] for one in leaves if one in known]
        draws = [one["draw_watts"] for one in parts if one["draw_watts"] is not None]
        budgets = sum(one["budget_watts"] for one in parts)
        peaks = sum(one["peak_watts"] or one["budget_watts"] for one in parts)
        is_whole = len(parts) == len(leaves)
        is_bounded = is_whole and budgets <= whole.budget_watts and peaks <= whole.limit_watts
        caps = sum_if_complete([one["caps_watts"] for one in parts]) if is_whole else None
        return {
            "id": whole.domain_id,
            "racks": sorted({rack for one in parts for rack in one["racks"]}),
            "budget_watts": whole.budget_watts,
            "peak_watts": whole.peak_watts,
            "limit_watts": None,
            "draw_watts": sum(draws) if draws else None,
            "is_draw_complete": is_whole and all(one["is_draw_complete"] for one in parts),
            "caps_watts": None if caps is None else round(caps),
            "grade": max(one["grade"] for one in parts) if is_bounded and parts else "C",
            "is_binding": False,
            "is_shadow": is_bounded
            and {one["is_shadow"] for one in parts if one["grade"] == "C"} == {True},
            "problem": ""
            if budgets <= whole.budget_watts and peaks <= whole.limit_watts
            else "the budgets of its parts exceed its own",
            "parts": list(whole.parts),
        }

    return list(map(summary, divided.values()))


def usable_watts(rack: str, own_watts: int | None, domains: Sequence[DomainStatus]) -> int | None:
    """Return what new load in a rack can use, given what the rack itself has unclaimed."""
    parts = [own_watts]
    parts += [
        (domain.get("headroom") or {}).get("usable_watts")
        for domain in domains
        if rack in domain["racks"]
    ]
    known = [watts for watts in parts if watts is not None]
    return min(known) if len(known) == len(parts) else None


def binding_budget_watts(
    racks: Mapping[str, float | None], domains: Sequence[DomainStatus | DomainSummary]
) -> float | None:
    """Return what the cluster may draw, if its domains allow less than the sum of its racks.

    Domains may overlap, so this is the lowest of several covers of the racks: those that start
    with each domain, and then add disjoint domains of its size or smaller.
    """
    own = {rack: inf if watts is None else watts for rack, watts in racks.items()}
    ordered = sorted(
        (domain for domain in domains if domain["racks"]), key=lambda one: -len(one["racks"])
    )
    totals = []
    for first in ordered:
        left, total = dict(own), 0.0
        for domain in (
            first,
            *(one for one in ordered if len(one["racks"]) <= len(first["racks"])),
        ):
            inside = [rack for rack in domain["racks"] if rack in own]
            if inside and all(rack in left for rack in inside):
                total += min(domain["budget_watts"], sum(map(left.pop, inside)))
        totals.append(total + sum(left.values()))
    lowest = min(totals, default=inf)
    return lowest if lowest < sum(own.values()) else None
