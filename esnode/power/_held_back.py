"""Reads the running node for what holds its work back besides a budget."""

from collections.abc import Iterator
from math import inf

from cluster.rack._feeds import FALLBACK_ID
from cluster.rack.conditions import Condition, ConditionKind
from esnode.power.controller import PowerController
from esnode.power.report.status_rack import describe_domain
from esnode.power.view import power_status_of
from esnode.readings.gpu import SW_POWER_CAP
from esnode.readings.snapshot import Snapshot
from esnode.runtime.times import utc_text

CHECK_SECONDS = 5.0
SPARE_RATIO = 0.03
"""Less unclaimed power than this part of a budget is not worth lifting a limit for."""


def temporary_limit_of(power: PowerController) -> str:
    """Describe the limit on the domain that sets the node's cap; empty without one."""
    rack, status = power.deps.rack_state.rack_config, power_status_of(power)
    key = power.governor.power.binding_domain(power.deps.clock()) if power.governor else None
    if not (key := key or (rack.domain_id if rack else None)) or key not in status.charters:
        return ""
    domain = describe_domain(status, key)
    if not (in_force := domain.get("limit")):
        return ""
    if in_force["id"] == FALLBACK_ID and (fallback := domain.get("fallback")):
        return f"the {FALLBACK_ID} of {key} ({fallback['reason']})"
    text = f"temporary limit {in_force['id']}"
    for one in domain["limits"]:
        if one["id"] == in_force["id"]:
            text += f" ({one['reason']})" if one["reason"] else ""
            text += f" until {utc_text(end)}" if (end := one["end_unix_seconds"]) else ""
    return text


def is_site_limited(power: PowerController, snapshot: Snapshot) -> bool:
    """Whether the site's limit throttles a GPU, while every budget holds with power to spare."""
    governor, writer = power.governor, power.limits.writer
    if governor is None or writer is None or governor.freeze:
        return False
    held = {one.range.device for one in writer.devices.views() if one.held_by == "site"}
    readings = (gpu.reading for gpu in snapshot.gpus if gpu.uuid in held and gpu.reading)
    if not any(SW_POWER_CAP in (one.throttle_reasons or ()) for one in readings):
        return False
    status = power_status_of(power)
    for domain in (describe_domain(status, key) for key in status.charters):
        asked = sum(slot["demand_watts"] or slot["floor_watts"] for slot in domain["slots"])
        spare = domain["floors_watts"] + domain["shared_watts"] - asked
        if domain["grade"] == "C" or domain.get("limit") or spare < SPARE_RATIO * asked:
            return False
    return True


class SiteLimitMonitor:
    """Reports `is_site_limited` once three checks in a row agree."""

    def __init__(self, power: PowerController) -> None:
        self._power, self._checked, self._count = power, -inf, 0

    def conditions(self, snapshot: Snapshot) -> Iterator[Condition]:
        """Yield the condition while it lasts."""
        if (now := self._power.deps.clock()) - self._checked >= CHECK_SECONDS:
            self._checked = now
            self._count = self._count + 1 if is_site_limited(self._power, snapshot) else 0
        if self._count >= 3:
            yield Condition.of(ConditionKind.SITE_LIMITED)
