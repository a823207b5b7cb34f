"""Writes a rack's all-clear, and decides from those of all racks which ones need no request.

A missing, old or outdated summary proves nothing, so its rack is read.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from cluster.base.ids import RackId
from cluster.identity.limit_records import TemporaryLimit
from cluster.rack._all_clear import AllClear, ClearDomain
from cluster.rack._summary_pace import summary_age_seconds_max
from cluster.rack.conditions import ConditionKind
from cluster.rack.domain_ids import domain_argument
from cluster.rack.freeze import freeze_of
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.limit_schedule import levels, rack_limits
from cluster.rack.model import count_of
from cluster.rack.summary import ObservedNode
from cluster.rack.units import PowerDomainId
from esnode.federation.condition_flags import conditions_of
from esnode.federation.status import ClusterSnapshot
from esnode.federation.status_domains import domain_summary
from esnode.federation.status_rows import DEPARTED_STATES, STALE_SECONDS
from esnode.power._wiring.domains import rack_tag_in
from esnode.readings.schemas.cluster import DomainSummary
from esnode.readings.schemas.power import DomainStatus
from esnode.runtime._steps import Steps, mapped

_K = ConditionKind
_ROUTINE = (_K.POWER_CAPPED, _K.POWER_SHORTAGE, _K.POWER_LIMIT, _K.FROZEN)


def all_clear_of(nodes: Iterable[ObservedNode], domains: Iterable[DomainStatus]) -> AllClear:
    """Judge the nodes of this rack, and the domains of this node."""
    members = [node for node in nodes if node.status not in DEPARTED_STATES]
    frozen = {_K.FROZEN in node.state.flags for node in members if node.state}
    return AllClear(
        is_quiet=len(frozen) == 1 and all(map(_is_quiet, members)),
        is_frozen=True in frozen,
        domains=tuple(
            ClearDomain(
                domain_id=totals["id"],
                sequence=domain["version"] or 0,
                grade=totals["grade"],
                limit_watts=totals["limit_watts"],
                draw_watts=totals["draw_watts"],
                caps_watts=totals["caps_watts"],
                is_draw_complete=totals["is_draw_complete"],
                is_binding=totals["is_binding"],
            )
            for domain in domains
            if not (totals := domain_summary(domain, {}))["problem"]
            and totals["grade"] != "C"
            and (totals["draw_watts"] or 0) <= (totals["peak_watts"] or totals["budget_watts"])
        ),
    )


def _is_quiet(node: ObservedNode) -> bool:
    if node.status != "alive" or node.state is None or (node.age_seconds or 0) > STALE_SECONDS:
        return False
    is_routine = all(one.kind in _ROUTINE for one in conditions_of(node.state))
    return is_routine and not node.state.omitted_condition_count


def cleared(
    known: ClusterSnapshot,
    configs: Mapping[PowerDomainId, DomainConfig],
    racks_of: Mapping[PowerDomainId, Collection[RackId]],
    limits: Sequence[TemporaryLimit],
) -> Steps[tuple[set[RackId], dict[PowerDomainId, DomainSummary]]]:
    """Return the racks that need no request, and the domains that each of their racks confirms."""
    members, now = known.view.gossip.members, known.now_unix_seconds
    alive = Counter(one.rack for one in members if one.status == "alive")
    troubled = {one.rack for one in members if one.status not in ("alive", *DEPARTED_STATES)}
    age_max = summary_age_seconds_max(len({*alive, *troubled}) + 1)
    fresh = {rack: one[1] for rack, one in known.summaries.items() if one[2] <= age_max}
    quiet = {
        rack
        for rack, state in fresh.items()
        if state.all_clear.is_quiet
        and count_of(state.counts, "alive") == alive[rack]
        and state.all_clear.is_frozen == bool(freeze_of(known.faults.freezes, rack))
    }

    def confirmed(config: DomainConfig) -> DomainSummary | None:
        key, racks = config.domain_id, racks_of[config.domain_id]
        if not racks or any(rack not in fresh for rack in racks) or config.layout.pending:
            return None
        in_force = levels(rack_limits(limits, domain_argument(key)), config.budget_watts, now, now)
        current = key, config.version.sequence, min(in_force.values(), default=None)
        found = {
            rack: one
            for rack in racks
            for one in fresh[rack].all_clear.domains
            if (one.domain_id, one.sequence, one.limit_watts) == current and one.grade in ("A", "B")
        }
        if len(found) < len(racks) or config.alarms:
            return None
        latest = found[min(found, key=lambda rack: known.summaries[rack][2])]
        before_cut = known.cuts.get(key, 0)
        return {
            "id": key,
            "racks": [] if rack_tag_in(key) else sorted(racks),  # a phase contains no whole rack
            "budget_watts": config.budget_watts,
            "peak_watts": config.peak_watts,
            "limit_watts": latest.limit_watts,
            "draw_watts": latest.draw_watts,
            "is_draw_complete": latest.is_draw_complete,
            "caps_watts": latest.caps_watts,
            "grade": max(one.grade for one in found.values()),
            "is_binding": latest.is_binding,
            "is_shadow": False,
            "problem": "",
            "cut_from_watts": before_cut if before_cut > config.budget_watts else None,
        }

    results = dict(zip(configs, (yield from mapped(confirmed, configs.values())), strict=True))
    troubled.update(rack for key, one in results.items() if not one for rack in racks_of[key])
    return quiet - troubled, {key: one for key, one in results.items() if one}
