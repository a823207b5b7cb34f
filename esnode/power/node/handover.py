"""Finds the peers in shadow mode, and decides when `power_raise_limits` may take effect.

A site often has GPU power limits of its own before it installs esnode: the *originals*. The setting
`power_raise_limits` lets the agent exceed them, because the rack's budget then protects the
breaker. A node in *shadow mode* only observes, and may draw more than its part of that budget. So
the originals must stay until every member of the budget enforces a cap, or counts as off.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.node.host import ClusterHost
from cluster.power.enforcement_grade import SILENT_SECONDS
from cluster.status.wire import decode_rack_state
from esnode.power.rack.offline import OfflineHost

if TYPE_CHECKING:
    from esnode.power.node.dependencies import PowerDependencies
    from esnode.power.plan.device_limits import PowerDevices


class Handover:
    """Follows the other members of a node's budgets."""

    def __init__(self, deps: PowerDependencies, devices: PowerDevices) -> None:
        self._deps = deps
        self._devices = devices
        self._started_seconds = deps.clock()
        self._is_done = False
        """Every other member was last known to enforce a cap, or to be off."""

    def observers(self, host: ClusterHost | OfflineHost) -> set[NodeId]:
        """Return the other members that were last seen in shadow mode."""
        rack_state = self._deps.rack_state
        now = self._deps.clock()
        if not (candidates := rack_state.unreported_holders()):
            return set()
        remote = rack_state.remote_reports(now)
        reports = {**remote, **rack_state.peer_reports(now)}
        found = {node for node in candidates if node in reports and reports[node].is_observing}
        # A rack in which no node enforces sends only its summary.
        silent_racks = set(map(rack_state.racks.get, candidates)) - set(
            map(rack_state.racks.get, remote)
        )
        if silent_racks - {None, host.keys.identity.rack} and not isinstance(host, OfflineHost):
            shadow_racks = {
                name
                for name, summary in host.peer.gossip.queries.racks(host.now).items()
                if name in silent_racks and _observes(summary.payload)
            }
            found |= {node for node in candidates if rack_state.racks.get(node) in shadow_racks}
        return found

    def keeps_originals(self, observers: Collection[NodeId]) -> bool:
        """Whether the site's limits must stay. A member that stays silent counts as off.

        The call also records whether the handover from the site's limits to the budget is complete.
        """
        if not self._deps.settings.may_raise_limits:
            return False
        rack_state = self._deps.rack_state
        now = self._deps.clock()
        configs = [
            config
            for config in rack_state.domain_configs.values()
            if rack_state.own_id in config.holders
        ]
        others = {node for config in configs for node in config.holders} - {rack_state.own_id}
        reports = {**rack_state.remote_reports(now), **rack_state.peer_reports(now)}
        received = [reports[node] for node in others if node in reports]
        if observers or any(report.is_observing for report in received):
            self._is_done = False
            return True

        # The handover is complete once every reporting member has a cap. Silent members are waited
        # for only during the first `SILENT_SECONDS`.
        if not self._is_done:
            have_all_reported = bool(configs) and len(received) == len(others)
            has_waited = now - self._started_seconds > SILENT_SECONDS
            are_capped = all(report.cap_watts is not None for report in received)
            self._is_done = are_capped and (have_all_reported or has_waited)
        if self._is_done:
            return False
        # After a restart, limits that were already lifted stay so.
        return not any(
            view.original_watts and (view.enforced_watts or 0) > view.original_watts
            for view in self._devices.views()
        )


def _observes(summary: bytes) -> bool:
    """Whether a rack's gossiped summary shows that it is in shadow mode."""
    try:
        power = decode_rack_state(summary).power
    except Malformed:
        return False
    return power.is_shadow or power.predicted_cap_min_watts is not None
