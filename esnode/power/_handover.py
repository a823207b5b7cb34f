"""Decides when `power_raise_limits` may take effect.

A node in shadow mode may draw more than its share, so until every node enforces, the site's own
limits are what protects the rack.
"""

from typing import TYPE_CHECKING

from cluster.rack.enforcement_grade import SILENT_SECONDS

if TYPE_CHECKING:
    from esnode.power.dependencies import PowerDependencies
    from esnode.power.plan.device_limits import PowerDevices


class Handover:
    """Follows the other members of a node's budgets."""

    def __init__(self, deps: "PowerDependencies", devices: "PowerDevices") -> None:
        self._deps, self._devices, self._started = deps, devices, deps.clock()
        self._is_done = False

    def keeps_originals(self) -> bool:
        """Whether the site's limits must stay. A member that stays unheard counts as off."""
        if not self._deps.settings.may_raise_limits:
            return False
        rack, now = self._deps.rack_state, self._deps.clock()
        configs = [one for one in rack.domain_configs.values() if rack.own_id in one.holders]
        others = {node for one in configs for node in one.holders} - {rack.own_id}
        reports = {**rack.remote_reports(now), **rack.peer_reports(now)}
        heard = [reports[node] for node in others if node in reports]
        if any(one.is_observing for one in heard):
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
