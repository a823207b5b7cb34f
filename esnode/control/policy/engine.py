"""The policy control loop: follows the profiles, evaluates them and applies the limits."""

import socket
from collections.abc import Iterable, Sequence

import structlog
import trio

from cluster.base.files import CredentialsError, node_folder
from cluster.identity.operator_records import SignedRecord
from cluster.node.lifecycle import has_left, is_node
from esnode.base.state_file import StateFile
from esnode.control.guardrails.types import POLICY, Mode
from esnode.control.policy.authorizer import PolicyAuthorizer
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.efficiency import EfficiencyReport
from esnode.control.policy.enforcer import Enforcer
from esnode.control.policy.facts import GpuFacts, gather_facts
from esnode.control.policy.limits import PolicyLimits
from esnode.control.policy.optimizer import PowerOptimizer
from esnode.control.policy.store import ProfileStore, Revision
from esnode.control.polling import wait_for
from esnode.federation.cluster_peers import ClusterPeers
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.placement.rules.curves import MeasuredCurve
from esnode.model.readings.snapshot import Snapshot
from esnode.power.plan.arbiter import ClaimSource

log = structlog.get_logger("esnode.policy")

CYCLE_SECONDS = 1.0
START_SECONDS = 10.0
"""Longest wait for the jobs and the node name that selectors depend on."""
REPLY_SECONDS = 2.0
"""How long `evaluate_now` waits for the evaluation."""


class PolicyEngine:
    """Owns the policy components of one agent.

    Each cycle, `store` supplies the profiles in force, `enforcer` evaluates their rules, and
    `optimizer` tunes the jobs that they select. `limits` then writes the lowest limit that either
    requests for each GPU. Every action needs a ticket from `authorizer`.
    """

    def __init__(self, deps: PolicyDependencies, nursery: trio.Nursery) -> None:
        self.deps = deps
        self.store = ProfileStore(deps.folder)
        self.limits = PolicyLimits(deps)
        self.authorizer = PolicyAuthorizer(deps)
        self.enforcer = Enforcer(deps, self.authorizer, self.limits, nursery)
        self.optimizer = PowerOptimizer(deps, self.authorizer, self.limits, nursery)
        self.efficiency = EfficiencyReport(deps.jobs, self.optimizer)
        self._curves = StateFile(deps.folder / "curves.json", dict[str, MeasuredCurve])
        self._tags = dict.fromkeys(("hostname", "node"), socket.gethostname())
        """The node's tags for selectors. The cluster's node name replaces the host name
        in "node".
        """
        self._announced: dict[str, Revision] = {}
        """The revision of each profile that was last recorded in the audit log."""
        self._reported_errors: list[str] = []
        self._fault = ""
        """The internal error of the last cycle; empty if the cycle succeeded."""
        self._evaluate_at = 0.0
        self._wake = trio.Event()
        self._evaluated = trio.Event()
        """Set when the next evaluation to start has finished."""

    def cluster_peers(self) -> ClusterPeers:
        """Return a client for requests to the other members."""
        return ClusterPeers(self.deps.cluster, self.deps.state_folder)

    @property
    def mode(self) -> Mode:
        """The effective enforcement mode."""
        return self.deps.executor.guardrails.mode(POLICY.name)

    @property
    def errors(self) -> list[str]:
        """Current problems that need an operator."""
        files = (self.limits.file.error, self.enforcer.file.error, self._curves.error)
        deliveries = (receiver.error for receiver in self.enforcer.receivers)
        errors = (*files, *deliveries, *self.limits.clock_errors.values(), self._fault)
        lost_originals = self.deps.power.limits.errors(ClaimSource.POLICY)
        return [*self.store.errors, *lost_originals, *filter(None, errors)]

    async def load(self) -> None:
        """Restore the profiles, limits and curves of the previous run."""
        await self.store.load()
        await self.limits.load()
        await self.enforcer.start()
        self.deps.curves.measured = await self._curves.load()
        self._announced = self._revisions()
        await self._announce()

    async def run(self) -> None:
        """Enforce the profiles until cancelled. Limits stay in place on exit."""
        await wait_for(
            lambda: self.deps.jobs.started.is_set() and self._records() is not None, START_SECONDS
        )
        while True:
            self._wake = trio.Event()
            try:
                async with self.deps.executor.closing_tickets():
                    await self._cycle()
                self._fault = ""
            except Exception as error:  # a distributed profile must not crash every agent
                if not self._fault:
                    log.exception("policy_cycle_failed")
                self._fault = f"internal error ({type(error).__name__}); report this as a bug"
            with trio.move_on_after(min(CYCLE_SECONDS, self.deps.config.enforcement_interval)):
                await self._wake.wait()

    async def evaluate_now(self) -> None:
        """Start an evaluation and wait briefly for it."""
        self._evaluate_at = 0.0
        self._wake.set()
        with trio.move_on_after(REPLY_SECONDS):
            await self._evaluated.wait()

    async def refresh(self) -> None:
        """Pick up changes of the configured file and the operator log."""
        await self.store.refresh(self.deps.config.efficiency_profile_path, self._records())

    def survey(self) -> tuple[Snapshot, list[Workload], dict[str, GpuFacts]]:
        """Return the latest snapshot with its workloads and GPUs."""
        deps = self.deps
        if node := deps.migration.peers.own():
            self._tags |= {"node": node.name, "rack": node.rack}
        snapshot = deps.jobs.snapshot or Snapshot(taken_at_seconds=0.0, sequence=0)
        workloads = list(deps.jobs.inventory.workloads(snapshot))
        gpus = gather_facts(snapshot, workloads, self._tags, deps.risk_scores())
        return snapshot, workloads, gpus

    async def _cycle(self) -> None:
        """Evaluate the rules if that is due, then advance the optimizer and write the limits."""
        now = self.deps.executor.now
        table = self.enforcer.table
        if now >= self._evaluate_at:
            self._evaluate_at = now + self.deps.config.enforcement_interval
            evaluated = self._evaluated
            self._evaluated = trio.Event()
            await self.refresh()
            await self._announce()
            in_force = () if self.mode is Mode.OFF else self.store.in_force.values()
            _, _, gpus = self.survey()
            await self.enforcer.evaluate([profile for _, profile in in_force], gpus, now)
            evaluated.set()
        self.enforcer.repeat_alerts(now)
        snapshot, workloads, gpus = self.survey()
        self.efficiency.observe(snapshot, workloads)
        await self.optimizer.update(snapshot, workloads, gpus, table.bindings.values())
        effects = [(uuid, effect) for (_, _, uuid), effect in table.effects.items()]
        throttled = ((uuid, effect.watts) for uuid, effect in effects)
        await self.limits.sync(
            _lowest((*throttled, *self.optimizer.wanted_watts())),
            _lowest((uuid, effect.megahertz) for uuid, effect in effects),
        )
        await self._curves.save(self.deps.curves.measured)

    def _records(self) -> Sequence[SignedRecord] | None:
        """Return the operator log: empty outside a cluster, None while membership is starting."""
        cluster = self.deps.cluster
        folder = node_folder(self.deps.state_folder)
        if cluster.host is not None:
            return cluster.host.peer.roster.log.records
        try:
            is_member = is_node(folder) and not has_left(folder)
        except CredentialsError, OSError:
            return None
        return None if is_member and cluster.error_code != "withdrawn" else ()

    def _revisions(self) -> dict[str, Revision]:
        return {name: revision for name, (revision, _) in self.store.in_force.items()}

    async def _announce(self) -> None:
        """Audit profile changes, and log each new error once."""
        before = self._announced
        self._announced = self._revisions()
        changes = [f"profile {name} removed" for name in before.keys() - self._announced.keys()]
        changes += [
            f"profile {name} applied: {revision.source} revision {revision.number} by {revision.by}"
            for name, revision in self._announced.items()
            if revision != before.get(name)
        ]
        for line in changes:
            self.deps.emit(line)
            await self.deps.executor.audit_event(line, feature=POLICY.name)
        reported_before = self._reported_errors
        self._reported_errors = self.errors
        for error in self._reported_errors:
            if error not in reported_before:
                log.error("policy_error", detail=error)
                self.deps.emit(error)


def _lowest(limits: Iterable[tuple[str, int | None]]) -> dict[str, int]:
    """Return the lowest limit of each GPU, given (GPU, limit) pairs. None is no request."""
    lowest: dict[str, int] = {}
    for gpu, limit in limits:
        if limit is not None:
            lowest[gpu] = min(limit, lowest.get(gpu, limit))
    return lowest
