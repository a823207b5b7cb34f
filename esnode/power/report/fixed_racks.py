"""The real state of racks that count as static loads in a domain above them.

A row or feed with a budget (a *domain*) normally has every node of its racks as a member. A *fixed*
rack, whose agents cannot share power across racks, is instead charged as one *static load* of
constant size. That is safe only while the rack enforces its own budget, so the domain's status
reads the rack's gossiped summary.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.ids import RackId
from cluster.base.structs import dataclass
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.nesting import fixed_racks
from cluster.status.model import RackState, Total
from cluster.status.wire import decode_rack_state

if TYPE_CHECKING:
    from cluster.membership.peer import Peer

_FRESH_SECONDS = 20.0
"""A fixed rack gossips its summary every 5 s, in a cluster of any size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FixedRack:
    """Totals include the rack's own static loads. An unknown grade is empty."""

    grade: str = ""
    caps_watts: int | None = None
    draw_watts: int | None = None
    is_shadow: bool = False


@cached_per_log
def all_fixed_racks(log: OperatorLog) -> frozenset[str]:
    """Return the racks whose summary decides the grade of a domain above them."""
    configs = domain_configs_of(log).items()
    above = (config for domain_id, config in configs if not is_rack_domain(domain_id))
    return frozenset(rack for config in above for rack in fixed_racks(config))


def gossiped_fixed_racks(
    peer: Peer, domains: Iterable[DomainConfig], now: float
) -> dict[str, FixedRack]:
    """Return the fixed racks of these domains by slot name, from the racks' summaries."""
    above = (config for config in domains if not is_rack_domain(config.domain_id))
    if not (names := {RackId(name) for config in above for name in fixed_racks(config)}):
        return {}
    summaries = peer.gossip.queries.racks(now)
    configs = domain_configs_of(peer.roster.log)
    racks: dict[str, FixedRack] = {}
    for name in names & summaries.keys():
        with suppress(Malformed):
            if config := configs.get(rack_domain_id(name)):
                state = decode_rack_state(summaries[name].payload)
                racks[config.domain_id] = _from_summary(state, summaries[name].age_seconds, config)
    return racks


def _from_summary(state: RackState, age_seconds: float, config: DomainConfig) -> FixedRack:
    """Describe a rack from its summary. A stale one has no totals, and grade B at best."""
    static_watts = sum(
        slot.floor_watts for slot in config.slots if slot.is_static and not slot.node_id
    )

    def total(nodes: Total) -> int | None:
        if nodes.value is None or nodes.known_count < len(config.holders):
            return None
        return round(nodes.value) + static_watts

    caps_watts = total(state.power_cap_watts)
    # The rack may not have its latest budget, and unsupported agents may not grade by their caps.
    graded_watts = state.power.peak_watts or state.power.budget_watts or 0
    grade = "C" if (caps_watts or graded_watts) > config.limit_watts else state.power.grade
    if age_seconds > _FRESH_SECONDS:
        return FixedRack(grade=worse_grade(grade, "B"))
    return FixedRack(grade=grade, caps_watts=caps_watts, draw_watts=total(state.power_draw_watts))


def worse_grade(grade: str, other: str) -> str:
    """Return the worse of two grades, of which A is the best. An unknown `grade` stays unknown."""
    return max(grade, other) if grade else grade
