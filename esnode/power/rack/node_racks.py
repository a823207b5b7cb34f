"""Looks up the rack of any node, for the power domains that span racks."""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig

if TYPE_CHECKING:
    from cluster.membership.roster import Roster


class NodeRacks(Mapping[NodeId, str]):
    """Racks by node, from certificates, or from rack budgets for nodes without one.

    A node that joins later is found too. Iteration yields only the nodes looked up so far.
    """

    def __init__(self, roster: Roster, configs: Iterable[DomainConfig]) -> None:
        self._roster = roster
        self._certified: dict[NodeId, str] = {}
        self._slotted = {
            slot.node_id: domain_argument(config.domain_id)
            for config in configs
            if is_rack_domain(config.domain_id)
            for slot in config.slots
        }

    def __getitem__(self, node_id: NodeId) -> str:
        if node_id not in self._certified:
            if (identity := self._roster.identity_of(node_id)) is None:
                return self._slotted[node_id]
            self._certified[node_id] = identity.rack
        return self._certified[node_id]

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._certified)

    def __len__(self) -> int:
        return len(self._certified)
