"""Follows the freeze of this node's rack: pauses the controllers, and reports the conditions.

An operator *freezes* a rack with `esnode cluster freeze` to stop all automatic changes. The nodes
then move to fixed, equal parts of the rack's power budget, their *static caps*. That takes a few
transfers of power between them, during which the freeze is reported as *pending*. The *governor* is
the task that enforces the node's cap, and a *row* is a node's gossiped report of its part of the
budget.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from cluster.power.equal_shares import imbalance, static_watts
from cluster.power.freeze import Freeze, active_freezes, freeze_of
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rebalancing import GRACE_SECONDS, ROW_ALIVE_SECONDS
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.times import utc_text
from esnode.control.guardrails.rules import Pause
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.controller import PowerController

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost
    from esnode.power.node.governor import PowerGovernor


class FreezeMonitor:
    """Reads the freeze from the operator log, in any power mode and with or without a budget."""

    def __init__(self, power: PowerController) -> None:
        self._power = power
        self._host: ClusterHost | None = None
        self._goal: tuple[PowerGovernor, list[int]] | None = None
        """The governor and each domain's static cap. A change restarts the wait."""
        self._goal_seconds = 0.0
        """When `_goal` last changed."""
        self._is_reached = False

    @property
    def freeze(self) -> Freeze | None:
        """The freeze in force. It also holds while the cluster service restarts."""
        if (governor := self._power.governor) is not None:
            return governor.freeze
        self._host = self._power.host or self._host
        host = self._host
        if host is None or host.withdrawn is not None:
            return None
        return freeze_of(active_freezes(host.peer.roster.log), host.keys.identity.rack)

    def pause(self) -> Pause | None:
        """Return the pause that the freeze puts on migration and policies."""
        if (freeze := self.freeze) is None:
            return None
        return Pause(
            reason=f"the rack is frozen ({freeze.reason})",
            by=freeze.operator,
            at_unix_seconds=freeze.since_unix_seconds,
        )

    def conditions(self) -> Iterator[Condition]:
        """Yield whether the node is frozen, and whether its limits still have to move."""
        freeze = self.freeze
        governor = self._power.governor
        if freeze is None:
            self._goal = None
            return
        limits = "no budget is enforced here, so power limits stay as they are"
        if governor is not None:
            limits = "GPU limits are fixed"
        yield Condition.of(
            ConditionKind.FROZEN,
            f"Frozen by operator '{freeze.operator}' "
            f"since {utc_text(freeze.since_unix_seconds)} ({freeze.reason}): {limits}",
        )
        has_budget = self._power.rack_state.domain_configs and not self._power.static_reason
        if has_budget and (governor is None or not self._has_reached(governor)):
            yield Condition.of(ConditionKind.FREEZE_PENDING)

    def _has_reached(self, governor: PowerGovernor) -> bool:
        """Whether the fixed limits were reached, and the cap has not been above them since.

        The call records the answer, and restarts the wait if the static caps have changed.
        """
        power = self._power
        writer = self._power.hardware
        now = power.now()
        configs = power.rack_state.domain_configs.values()
        node_id = governor.identity.node_id
        static_caps = [
            config.portions.of(node_id).at_node(static_watts(config)) for config in configs
        ]
        goal = (governor, static_caps)
        if goal != self._goal:
            self._goal = goal
            self._goal_seconds = now
            self._is_reached = False
        cap = governor.actuator.view(now)
        if cap.in_force_watts is None or cap.in_force_watts > min(static_caps):
            self._is_reached = False
        elif not self._is_reached and now - self._goal_seconds >= GRACE_SECONDS:
            # The limits are reached once no raise and no transfer between nodes is outstanding.
            is_raise_waiting = isinstance(writer, CapWriter) and writer.devices.is_raise_waiting
            is_moving = cap.in_force_watts < (cap.wanted_watts or 0) or is_raise_waiting
            self._is_reached = not is_moving and all(
                self._has_finished_transfers(config, now) for config in configs
            )
        return self._is_reached

    def _has_finished_transfers(self, config: DomainConfig, now: float) -> bool:
        """Whether the frozen nodes of a domain have finished their transfers."""
        # The fresh reports of the nodes under an operator's freeze (`is_fixed`) that can trade.
        # `row.is_frozen` is something else: an account that is closing its epoch, or is untrusted.
        rows = {
            node_id: fact.row
            for (domain_id, node_id), fact in self._power.rack_state.rows(now).items()
            if domain_id == config.domain_id
            and fact.age_seconds <= ROW_ALIVE_SECONDS
            and fact.row.demand.is_fixed
            and not (fact.row.is_frozen or fact.row.is_refusing)
        }
        if any(transfer.to in rows for row in rows.values() for transfer in row.promises):
            return False
        shares = {node: row.shares for node, row in rows.items()}
        _, shortfalls = imbalance(rows, shares, config)
        return not shortfalls
