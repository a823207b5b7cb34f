"""Writes a rack's all-clear, and decides from those of all racks which ones need no request.

An all-clear is the part of a rack's gossiped summary that confirms what is in order. In a large
cluster, `cluster status` queries only the racks that have none. A missing, old or outdated summary
proves nothing, so its rack is queried.

A rack is *quiet* if its nodes are alive and have only routine conditions. A domain is *confirmed*
if every one of its racks reports it in order, under the current budget.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from cluster.base.ids import RackId
from cluster.base.members import DEPARTED_STATES, MemberState
from cluster.identity.limit_records import TemporaryLimit
from cluster.power.domain_ids import domain_argument
from cluster.power.freeze import freeze_of
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import levels, rack_limits
from cluster.power.units import PowerDomainId
from cluster.status.all_clear import AllClear, ClearDomain
from cluster.status.conditions import ConditionKind
from cluster.status.model import count_of
from cluster.status.summary import ObservedNode
from cluster.status.summary_pace import summary_age_seconds_max
from esnode.base.steps import Steps, mapped
from esnode.federation.status.condition_flags import conditions_of
from esnode.federation.status.document import ClusterSnapshot
from esnode.federation.status.domains import domain_summary
from esnode.federation.status.rows import STALE_SECONDS
from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.power import DomainStatus
from esnode.power.wiring.ids import is_circuit_domain

_ROUTINE_CONDITIONS = (
    ConditionKind.POWER_CAPPED,
    ConditionKind.POWER_SHORTAGE,
    ConditionKind.POWER_LIMIT,
    ConditionKind.FROZEN,
)
"""Conditions that are part of normal operation, and leave a node quiet."""


def all_clear_of(nodes: Iterable[ObservedNode], domains: Iterable[DomainStatus]) -> AllClear:
    """Return the all-clear for the nodes of this rack and the domains of this node."""
    members = [node for node in nodes if node.status not in DEPARTED_STATES]
    frozen_values = {ConditionKind.FROZEN in node.state.flags for node in members if node.state}
    agree_on_freeze = len(frozen_values) == 1
    clear_domains = []
    for domain in domains:
        totals = domain_summary(domain, {})
        if _is_in_order(totals):
            clear_domains.append(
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
            )
    return AllClear(
        is_quiet=agree_on_freeze and all(map(_is_quiet, members)),
        is_frozen=True in frozen_values,
        domains=tuple(clear_domains),
    )


def _is_in_order(totals: DomainSummary) -> bool:
    """Whether a domain is enforced, has no problem, and draws no more than its peak or budget."""
    if totals["problem"] or totals["grade"] == "C":
        return False
    return (totals["draw_watts"] or 0) <= (totals["peak_watts"] or totals["budget_watts"])


def _is_quiet(node: ObservedNode) -> bool:
    if (
        node.status != MemberState.ALIVE
        or node.state is None
        or (node.age_seconds or 0) > STALE_SECONDS
    ):
        return False
    is_routine = all(
        condition.kind in _ROUTINE_CONDITIONS for condition in conditions_of(node.state)
    )
    return is_routine and not node.state.omitted_condition_count


def cleared(
    snapshot: ClusterSnapshot,
    configs: Mapping[PowerDomainId, DomainConfig],
    racks_of: Mapping[PowerDomainId, Collection[RackId]],
    limits: Sequence[TemporaryLimit],
) -> Steps[tuple[set[RackId], dict[PowerDomainId, DomainSummary]]]:
    """Return the racks that need no request, and the domains that each of their racks confirms.

    This is a generator of `Steps`, so that a large cluster does not block the event loop.
    """
    members = snapshot.view.gossip.members
    now = snapshot.now_unix_seconds
    alive_counts = Counter(member.rack for member in members if member.status == MemberState.ALIVE)
    must_query = {
        member.rack for member in members if member.status not in ("alive", *DEPARTED_STATES)
    }
    # `members` excludes this node, so the 1 allows for its rack.
    age_seconds_max = summary_age_seconds_max(len({*alive_counts, *must_query}) + 1)
    fresh = {}
    ages = {}
    for rack, (_, state, age_seconds) in snapshot.summaries.items():
        if age_seconds <= age_seconds_max:
            fresh[rack] = state
            ages[rack] = age_seconds
    # A summary is outdated if it disagrees with this node on the members or on a freeze.
    quiet = {
        rack
        for rack, state in fresh.items()
        if state.all_clear.is_quiet
        and count_of(state.counts, "alive") == alive_counts[rack]
        and state.all_clear.is_frozen == bool(freeze_of(snapshot.faults.freezes, rack))
    }

    def confirmed_summary(config: DomainConfig) -> DomainSummary | None:
        """Return None unless every rack of the domain confirms its current budget and limit."""
        domain_id = config.domain_id
        racks = racks_of[domain_id]
        if not racks or any(rack not in fresh for rack in racks) or config.layout.pending:
            return None
        domain_limits = rack_limits(limits, domain_argument(domain_id))
        in_force = levels(domain_limits, config.budget_watts, now, now)
        expected = (domain_id, config.version.sequence, min(in_force.values(), default=None))
        confirmations = {
            rack: clear
            for rack in racks
            for clear in fresh[rack].all_clear.domains
            if (clear.domain_id, clear.sequence, clear.limit_watts) == expected
            and clear.grade in ("A", "B")
        }
        if len(confirmations) < len(racks) or config.alarms:
            return None
        latest = confirmations[min(confirmations, key=lambda rack: ages[rack])]
        # Grades are letters, so the highest is the worst.
        worst_grade = max(clear.grade for clear in confirmations.values())
        has_estimates = any(fresh[rack].power_draw_watts.is_estimated for rack in racks)
        is_circuit = is_circuit_domain(domain_id)
        before_cut_watts = snapshot.cuts.get(domain_id, 0)
        return {
            "id": domain_id,
            "racks": [] if is_circuit else sorted(racks),  # a circuit contains no whole rack
            "budget_watts": config.budget_watts,
            "peak_watts": config.peak_watts,
            "limit_watts": latest.limit_watts,
            "draw_watts": latest.draw_watts,
            "is_draw_complete": latest.is_draw_complete,
            "is_draw_estimated": has_estimates and worst_grade != "A",  # grade A is metered
            "caps_watts": latest.caps_watts,
            "grade": worst_grade,
            "is_binding": latest.is_binding,
            "is_shadow": False,
            "problem": "",
            "cut_from_watts": before_cut_watts if before_cut_watts > config.budget_watts else None,
        }

    summaries = yield from mapped(confirmed_summary, configs.values())
    # Every rack of a domain that is not confirmed must be queried.
    confirmed = {}
    for domain_id, summary in zip(configs, summaries, strict=True):
        if summary:
            confirmed[domain_id] = summary
        else:
            must_query.update(racks_of[domain_id])
    return quiet - must_query, confirmed
