"""Loads the policy engine when the node first has a profile or receives a request.

The imports inside the methods are deliberate: a node without policies never loads the engine.
"""

import os
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.identity.chains import NodeIdentity
from cluster.identity.operator_records import OpaqueCommand
from cluster.status.conditions import Condition
from esnode.control.policy.calls import POLICY_PLAN, POLICY_STATUS, NodeSummary
from esnode.control.policy.dependencies import (
    PolicyDependencies,
    PolicyRefused,
)
from esnode.federation.profile_records import KIND
from esnode.model.documents.policies import PolicyPlan
from esnode.model.job_states import Phase
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import PolicyStats

if TYPE_CHECKING:
    from esnode.control.policy.engine import PolicyEngine

log = structlog.get_logger("esnode.policy")

LOAD_SECONDS = 4.0
"""How long a request waits for the engine to load."""


class PolicyService:
    """The policy controller of an agent."""

    def __init__(self, deps: PolicyDependencies) -> None:
        self._deps = deps
        self._engine: PolicyEngine | None = None
        self._needed = trio.Event()
        self._loaded = trio.Event()
        self._advice = "check the state directory, then retry"
        """What to tell the user while the engine is not loaded."""
        self._checked_log: object = None
        """The operator log's records as last searched. A changed log is a different object."""
        deps.cluster.serve(POLICY_STATUS, self._answer_peer)
        deps.cluster.serve(POLICY_PLAN, self._answer_plan)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. Reports started once persisted limits are claimed again."""
        if not self._is_in_use():
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await self._needed.wait()
        try:
            from esnode.control.policy.engine import PolicyEngine
        except ImportError:  # replacing the installed files must not stop power control
            log.exception("policy_engine_not_loaded")
            self._advice = "esnode's files changed since the agent started, so restart the agent"
            self._loaded.set()
            task_status.started()
            return

        try:
            async with trio.open_nursery() as nursery:
                engine = PolicyEngine(self._deps, nursery)
                await engine.load()
                self._engine = engine
                self._loaded.set()
                task_status.started()
                await engine.run()
        finally:
            self._engine = None
            self._advice = "see `esnode status`"

    def observe(self, snapshot: Snapshot) -> None:
        """Learn the draw of running jobs, and watch the operator log for a first profile."""
        self._deps.curves.observe(snapshot, self._deps.jobs.job_table.held(Phase.RUNNING))
        host = self._deps.cluster.host
        if host is not None and (records := host.peer.roster.log.records) is not self._checked_log:
            self._checked_log = records
            statements = (signed.record.statement for signed in records)
            if any(isinstance(item, OpaqueCommand) and item.kind == KIND for item in statements):
                self._needed.set()

    async def engine(self) -> PolicyEngine:
        """Return the running engine, or raise `PolicyRefused`."""
        self._needed.set()
        with trio.move_on_after(LOAD_SECONDS):
            await self._loaded.wait()
        if self._engine is None:
            raise PolicyRefused(f"Policies are not loaded; {self._advice}.")
        return self._engine

    def stats(self) -> PolicyStats | None:
        """Return the metric values; None while policies are unused."""
        if self._engine is None:
            return None
        from esnode.control.policy.status import policy_stats

        return policy_stats(self._engine)

    def saved_joules(self) -> Mapping[tuple[str, str], float]:
        """Return what `optimize_power` has saved, by `Workload.key`."""
        return self._engine.optimizer.saved_joules if self._engine else {}

    def conditions(self) -> Iterable[Condition]:
        """Return one condition for each firing policy."""
        if self._engine is None:
            return ()
        from esnode.control.policy.status import firing_conditions

        return firing_conditions(self._engine)

    def _is_in_use(self) -> bool:
        """Whether a profile is configured, or an earlier run has stored policy state."""
        return bool(self._deps.config.efficiency_profile_path) or os.path.isdir(self._deps.folder)

    async def _answer_plan(self, peer: NodeIdentity, text: str) -> PolicyPlan:
        from esnode.control.policy.cluster_plan import answer_plan

        return await answer_plan(await self.engine(), text)

    async def _answer_peer(self, peer: NodeIdentity, request: None) -> NodeSummary:
        from esnode.control.policy.drift import own_summary

        return await own_summary(await self.engine())
