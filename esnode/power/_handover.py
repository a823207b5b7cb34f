"""Finds the peers in shadow mode, and decides when `power_raise_limits` may take effect.

A node in shadow mode may draw more than its share, so until every node enforces, the site's own
limits are what protects the rack.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.node.host import ClusterHost
from cluster.rack.enforcement_grade import SILENT_SECONDS
from cluster.rack.wire import decode_rack_state
from esnode.power.rack.offline import OfflineHost

if TYPE_CHECKING:
    from esnode.power.dependencies import PowerDependencies
    from esnode.power.plan.device_limits import PowerDevices


class Handover:
    """Follows the other members of a node's budgets."""

    def __init__(self, deps: "PowerDependencies", devices: "PowerDevices") -> None:
        self._deps, self._devices, self._started = deps, devices, deps.clock()
        self._is_done = False

    def observers(self, host: ClusterHost | OfflineHost) -> set[NodeId]:
        """Return the other members that were last seen in shadow mode."""
        rack = self._deps.rack_state
        now = self._deps.clock()
        if not (candidates := rack.unreported_holders()):
            return set()
        remote = rack.remote_reports(now)
        reports = {**remote, **rack.peer_reports(now)}
        found = {node for node in candidates if node in reports and reports[node].is_observing}
        # A rack in which no node enforces sends only its summary.
        unheard = set(map(rack.racks.get, candidates)) - set(map(rack.racks.get, remote))
        if unheard - {None, host.keys.identity.rack} and not isinstance(host, OfflineHost):
            summaries = host.peer.gossip.queries.racks(host.now).items()
            shadows = {key for key, one in summaries if key in unheard and _observes(one.payload)}
            found |= {node for node in candidates if rack.racks.get(node) in shadows}
        return found

    def keeps_originals(self, observers: Collection[NodeId]) -> bool:
        """Whether the site's limits must stay. A member that stays unheard counts as off."""
        if not self._deps.settings.may_raise_limits:
            return False
        rack = self._deps.rack_state
        now = self._deps.clock()
        configs = [one for one in rack.domain_configs.values() if rack.own_id in one.holders]
        others = {node for one in configs for node in one.holders} - {rack.own_id}
        reports = {**rack.remote_reports(now), **rack.peer_reports(now)}
        heard = [reports[node] for node in others if node in reports]
        if observers or any(one.is_observing for one in heard):
            self._is_done = False
            return True
        if not self._is_done:
            is_known = bool(configs) and len(heard) == len(others)
            is_capped = all(one.cap_watts is not None for one in heard)
            self._is_done = is_capped and (is_known or now - self._started > SILENT_SECONDS)
        # After a restart, limits that were already lifted stay so.
        return not self._is_done and not any(
            one.original_watts and (one.enforced_watts or 0) > one.original_watts
            for one in self._devices.views()
        )


def _observes(summary: bytes) -> bool:
    try:
        power = decode_rack_state(summary).power
    except Malformed:
        return False
    return power.is_shadow or power.predicted_cap_min_watts is not None
