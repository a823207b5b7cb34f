"""Targets for Prometheus HTTP service discovery, built from the member list."""

import ipaddress
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from cluster.base.errors import Malformed
from cluster.base.members import MemberState
from cluster.status.model import MetricsEndpoint
from cluster.transport.addresses import join_address, split_address
from esnode.federation.status.document import ClusterSnapshot
from esnode.model.documents.membership import ScrapeTarget

if TYPE_CHECKING:
    from cluster.base.ids import NodeId

_DEFAULT = MetricsEndpoint(port=9100)


class _Target(NamedTuple):
    rack: str
    name: str
    status: MemberState
    gossip_address: str
    endpoint: MetricsEndpoint


def metrics_endpoint_of(url: str) -> MetricsEndpoint:
    """Return the endpoint to advertise for a listen URL."""
    parts = urlsplit(url)
    return MetricsEndpoint(
        port=parts.port or _DEFAULT.port,
        is_tls=parts.scheme == "https",
        host=_routable(parts.hostname or ""),
    )


class ScrapeTargets:
    """Lists members as scrape targets, and remembers the endpoints of those that go silent."""

    def __init__(self) -> None:
        self._endpoints: dict[NodeId, MetricsEndpoint] = {}

    def describe(self, snapshot: ClusterSnapshot) -> list[ScrapeTarget]:
        """Return one target group per member. Failed members stay, so that `up` becomes 0."""
        own = snapshot.own_state.metrics_endpoint or _DEFAULT
        # For members that failed before this agent started.
        assumed = MetricsEndpoint(port=own.port, is_tls=own.is_tls)
        targets = [
            _Target(snapshot.own.rack, snapshot.own.name, MemberState.ALIVE, snapshot.address, own)
        ]
        previous = self._endpoints
        self._endpoints = {}
        for member in snapshot.view.gossip.members:
            if not member.address or not (member.is_live or member.status is MemberState.FAILED):
                continue
            report = snapshot.reported.get(member.node_id)
            reported = None if report is None else report.state.metrics_endpoint
            # A failed member reports nothing, so its last known endpoint is remembered.
            endpoint = reported or previous.get(member.node_id)
            if endpoint is not None:
                self._endpoints[member.node_id] = endpoint
            elif _targets(member.address, assumed) == _targets(snapshot.address, own):
                continue  # it shares this machine, so the assumed port is this agent's
            targets.append(
                _Target(
                    member.rack, member.name, member.status, member.address, endpoint or assumed
                )
            )
        targets.sort(key=lambda target: (target.rack, target.name))
        return [
            {
                "targets": _targets(target.gossip_address, target.endpoint),
                "labels": {
                    "instance": target.name,
                    "rack": target.rack,
                    "__scheme__": "https" if target.endpoint.is_tls else "http",
                    "__meta_esnode_cluster": snapshot.cluster_name,
                    "__meta_esnode_state": str(target.status),
                },
            }
            for target in targets
        ]


def _targets(gossip_address: str, endpoint: MetricsEndpoint) -> list[str]:
    """Return a member's "host:port" as a list of one; empty if its address is malformed."""
    try:
        host = _routable(endpoint.host) or split_address(gossip_address)[0]
    except Malformed:
        return []
    return [join_address(host, endpoint.port)]


def _routable(host: str) -> str:
    """Return `host` if it is an IP address that identifies the node to other machines, else ""."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return ""
    return "" if address.is_unspecified or address.is_loopback or address.is_link_local else host
