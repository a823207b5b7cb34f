"""Publishes this node's drain and power headroom in the scheduler.

The scheduler is Slurm or Kubernetes. A *drain* keeps new jobs off the node, for example after a GPU
fault. *Headroom* says how much of the rack's power budget is spare, so that the scheduler can
prefer other racks. The *guardrails* are the control plane's rules for automatic actions, which
authorize each change with a *ticket*.
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial

from cluster.migration.causes import Cause
from esnode.control.guardrails.types import SCHEDULER, ActionResult, Mode
from esnode.control.schedulers.decisions import Conditions, drain_reason
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.model import Headroom, Reason, SchedulerError, SchedulerNode
from esnode.control.schedulers.rack import RackCoordinator


class NodeStatePublisher:
    """Reconciles the scheduler's node with the agent's conditions.

    Setting a drain or the headroom needs the guardrails' authorization (`_change`), and a new
    automatic drain also needs a claim on the rack's drain limit. Removing either needs neither
    (`_undo`), so that a node is not left drained when the controller stops enforcing.
    """

    def __init__(self, deps: SchedulerDependencies, rack: RackCoordinator) -> None:
        self._deps = deps
        self._rack = rack
        self.node = SchedulerNode(name="")
        """The name is empty until the scheduler has answered."""
        self.counts_as_drained = deps.config.control_scheduler == Mode.ENFORCE
        """Whether an automatic drain is, or may be, in place."""
        self.drain_problem = ""
        self.headroom_problem = ""
        self._last_errors: dict[str, str] = {}
        """By rule. Still shown while the guardrails delay the next attempt."""

    async def refresh(self) -> None:
        """Read the node, or raise `SchedulerError`."""
        self.node = await self._deps.backend.read_node()
        self.counts_as_drained = self.node.drain not in ("", Cause.DRAIN)

    def wanted_drain(self, conditions: Conditions) -> Reason | None:
        """Return why the node should be drained."""
        is_off = self._deps.config.control_scheduler == Mode.OFF
        return None if is_off else drain_reason(conditions, self.node.drain)

    async def publish(self, conditions: Conditions, headroom: Headroom | None) -> None:
        """Make the changes that are due, and record why any was not made."""
        reason = self.wanted_drain(conditions)
        try:
            if reason:
                await self._drain(reason)
            else:
                await self._undrain()
            self.drain_problem = ""
        except SchedulerError as error:
            if not reason:
                failure = "Node not returned to service"
            elif self.node.drain:
                failure = f"Drain reason not updated ({reason})"
            else:
                failure = f"Node not drained ({reason})"
            self.drain_problem = f"{failure}: {error}"
        try:
            await self._publish_headroom(headroom)
            self.headroom_problem = ""
        except SchedulerError as error:
            self.headroom_problem = f"Power headroom not published: {error}"

    async def _drain(self, reason: Reason) -> None:
        if self.node.drain == reason.cause or self.node.foreign_drain:
            return

        async def write() -> None:
            self.counts_as_drained = True  # a request that times out may still take effect
            await self._deps.backend.set_drain(reason)

        # The rack's limit does not apply to an operator's drain, to a node that is already drained,
        # or to a drain that the guardrails will refuse anyway.
        is_exempt = reason.cause is Cause.DRAIN or self.node.drain or self._deps.blocked()
        async with nullcontext() if is_exempt else self._rack.claim():
            await self._change(reason.cause, "drain the node", reason.detail, write)

    async def _undrain(self) -> None:
        if self.node.drain:
            await self._undo("returned to service", partial(self._deps.backend.set_drain, None))

    async def _publish_headroom(self, headroom: Headroom | None) -> None:
        if self._deps.config.control_scheduler != Mode.ENFORCE:
            headroom = None
        if self._deps.backend.shows_headroom(headroom):
            return
        write = partial(self._deps.backend.set_headroom, headroom)
        if headroom is None:
            await self._undo("power headroom withdrawn", write)
        else:
            await self._change("power-headroom", "publish the power headroom", headroom, write)

    async def _change(
        self, rule: str, action: str, evidence: str, write: Callable[[], Awaitable[None]]
    ) -> None:
        """Authorize a write, make it and record its result, or raise `SchedulerError`."""
        deps = self._deps
        target = f"node {self.node.name}"
        try:
            ticket = await deps.authorize(
                SCHEDULER.name, rule=rule, target=target, action=action, evidence=evidence
            )
        except SchedulerError as refusal:
            if last := self._last_errors.get(rule):
                raise SchedulerError(f"{last}; {refusal}") from None
            raise
        try:
            await write()
        except Exception as error:
            self._last_errors[rule] = str(error)
            await deps.executor.record_result(ticket, ActionResult.FAILED, read_back=str(error))
            raise
        self._last_errors.pop(rule, None)
        await deps.executor.record_result(ticket, ActionResult.DONE, has_effect=True)
        deps.emit(f"{target}: {action} ({rule}: {evidence})")
        await self.refresh()

    async def _undo(self, outcome: str, write: Callable[[], Awaitable[None]]) -> None:
        """Remove a setting in any mode. Only a pause or missing readings delay that."""
        executor = self._deps.executor
        target = f"node {self.node.name}"
        if executor.guardrails.pause_of(SCHEDULER.name):
            raise SchedulerError("the scheduler controller is paused")
        if executor.guardrails.is_settling(executor.now):
            raise SchedulerError("waiting for control_settle after an agent start or clock step")
        await write()
        await executor.audit_event(f"{target}: {outcome}", feature=SCHEDULER.name, target=target)
        self._deps.emit(f"{target}: {outcome}")
        await self.refresh()
