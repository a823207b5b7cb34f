"""Completes the conditions that gossip had no room for, such as a node's eighth failed GPU."""

from typing import NamedTuple

import msgspec
import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.status.conditions import ConditionDocument
from esnode.agent.api.routes.peer_reads import READ
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json
from esnode.jobs.cluster.queries.forwarding_wire import Reply
from esnode.model.documents.cluster import ClusterStatus, MemberStatus
from esnode.sdk.alerts import is_abridged

_NODES_MAX = 64
"""Per round. More nodes than this have more alerts than are sent one by one."""
_FRESH_SECONDS = 30.0
_READ_SECONDS = 3.0


class _Rules(msgspec.Struct):
    conditions: list[ConditionDocument]


class _Details(NamedTuple):
    gossiped: object
    """What gossip said when the node was read, for comparison only."""
    at_seconds: float
    conditions: list[ConditionDocument]


class ConditionDetails:
    """Reads the full list of each node whose warnings are abridged."""

    def __init__(self, peers: ClusterPeers) -> None:
        self._peers = peers
        self._details: dict[NodeId, _Details] = {}

    async def complete(self, status: ClusterStatus) -> ClusterStatus:
        """Return the status with the full lists of the nodes that could be read."""
        abridged = {
            NodeId.parse(node["id"]): node
            for node in status["nodes"]
            if is_abridged(node) and _has_warning(node)
        }
        now = trio.current_time()
        details = {
            node_id: known
            for node_id, node in abridged.items()
            if (known := self._details.get(node_id))
            and known.gossiped == _gossiped(node)
            and now - known.at_seconds < _FRESH_SECONDS
        }
        unread = abridged.keys() - details.keys()
        due = [peer for peer in self._peers.members() if peer.node_id in unread][:_NODES_MAX]
        replies = await READ.ask_each(
            self._peers, due, "/v1/control/rules", all_seconds=_READ_SECONDS
        )
        for node_id, reply in replies.items():
            if isinstance(reply, Reply) and (rules := _rules_of(reply)):
                details[node_id] = _Details(_gossiped(abridged[node_id]), now, rules.conditions)
        self._details = details

        full = {abridged[node_id]["id"]: known.conditions for node_id, known in details.items()}
        completed = status.copy()
        completed["nodes"] = [
            _with_conditions(node, full.get(node["id"])) for node in status["nodes"]
        ]
        return completed


def _has_warning(node: MemberStatus) -> bool:
    return any(condition["severity"] != "info" for condition in node["conditions"] or ())


def _gossiped(node: MemberStatus) -> object:
    return node["conditions"], node["omitted_condition_count"]


def _with_conditions(node: MemberStatus, full: list[ConditionDocument] | None) -> MemberStatus:
    if full is None:
        return node
    completed = node.copy()
    completed["conditions"] = full
    completed["omitted_condition_count"] = 0
    return completed


def _rules_of(reply: Reply) -> _Rules | None:
    try:
        return as_json(_Rules).decode(reply.body)
    except Malformed:
        return None
