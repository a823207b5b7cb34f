"""Derives an account's opening entry deterministically from operator records."""

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.state import Opened
from cluster.rack.units import FIRST_EPOCH, Epoch


def opening_of(charter: DomainConfig, own: NodeId) -> Opened | None:
    """Return the entry that opens a node's account, or None if it is not a member."""
    openings: list[Opened] = []
    if own in (gone for record in charter.retired for gone in record.out):
        return None
    for node_id, shares in charter.founded.shares:
        if node_id == own:
            openings.append(_opened(charter, FIRST_EPOCH, shares))
    openings += [
        _opened(charter, joined.epoch, 0) for joined in charter.joined if joined.node_id == own
    ]
    closing = charter.closing_of_newcomer(own)
    if closing is not None:
        opened = _opened(charter, closing.epoch, 0)
        openings.append(replace(opened, members=closing.members))
    return max(openings, key=lambda one: one.epoch, default=None)


def _opened(charter: DomainConfig, epoch: Epoch, shares: int) -> Opened:
    return Opened(
        epoch=epoch,
        members=charter.members_of(epoch),
        own_shares=shares,
        version=charter.version,
        founded=charter.founded.digest,
    )
