"""The action `optimize_power`: keeps a tuner for each selected workload.

A `Tuner` finds the power limit at which one workload uses the least energy per unit of work. Its
limit is requested only after the guardrails have authorized the search.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

import trio

from cluster.base.structs import dataclass, replace
from esnode.control.guardrails.types import Ticket
from esnode.control.policy.authorizer import NotDone, PolicyAuthorizer
from esnode.control.policy.bindings import Binding
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.limits import PolicyLimits
from esnode.control.policy.model import OptimizePower, Rule
from esnode.control.policy.throughput import Unmeasurable, sample_of
from esnode.control.policy.tuner import Tuner
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.snapshot import Snapshot

SAVINGS_MAX = 1000
"""The number of workloads whose savings are remembered."""


@dataclass(slots=True, kw_only=True, eq=False)
class Session:
    """The tuning of one workload. One search counts as one action."""

    rule: Rule
    gpus: tuple[str, ...]
    tuner: Tuner
    is_authorized: bool = False

    @property
    def phase(self) -> str:
        """``waiting``, ``probing`` or ``settled``."""
        search = self.tuner.search
        if search is None:
            return "waiting"
        return "settled" if search.is_settled else "probing"

    @property
    def detail(self) -> str:
        """The current limit, or why there is none."""
        search = self.tuner.search
        return self.tuner.reason if search is None else f"{self.phase} at {search.limit_watts} W"


class PowerOptimizer:
    """Feeds the tuners, authorizes their searches and publishes their results."""

    def __init__(
        self,
        deps: PolicyDependencies,
        authorizer: PolicyAuthorizer,
        limits: PolicyLimits,
        nursery: trio.Nursery,
    ) -> None:
        self._deps = deps
        self._authorizer = authorizer
        self._limits = limits
        self._nursery = nursery
        self.sessions: dict[tuple[str, str], Session] = {}
        """By `Workload.key`."""
        self.saved_joules: dict[tuple[str, str], float] = {}
        """By workload, since the agent started."""
        self.node_saved_joules: float | None = None

    def wanted_watts(self) -> Iterator[tuple[str, int | None]]:
        """Yield each tuned GPU with its limit."""
        for session in self.sessions.values():
            if session.is_authorized:
                yield from ((gpu, session.tuner.limit_watts) for gpu in session.gpus)

    async def update(
        self,
        snapshot: Snapshot,
        workloads: Sequence[Workload],
        gpus: Mapping[str, GpuFacts],
        bindings: Iterable[Binding],
    ) -> None:
        """Process a snapshot."""
        active: dict[Rule, set[str]] = {}
        for binding in bindings:
            _, _, uuid = binding.key
            if binding.trigger.is_active and uuid in gpus:
                active.setdefault(binding.rule, set()).add(uuid)
        self.sessions = {
            workload.key: session
            for workload in workloads
            if (session := self._session(workload, active))
        }
        for workload in workloads:
            if session := self.sessions.get(workload.key):
                try:
                    await self._advance(session, workload, snapshot, gpus)
                except (Unmeasurable, NotDone) as reason:
                    session.tuner.reset(str(reason))
                if session.tuner.search is None:
                    session.is_authorized = False  # the next search is a new action

    def _session(self, workload: Workload, active: Mapping[Rule, set[str]]) -> Session | None:
        """Return the session of the strictest rule that is active on all the workload's GPUs."""
        candidates = [
            (rule, rule.action)
            for rule, uuids in active.items()
            if isinstance(rule.action, OptimizePower) and uuids.issuperset(workload.gpus)
        ]
        if not candidates:
            return None
        rule, action = min(candidates, key=lambda candidate: candidate[1].max_slowdown_ratio)
        session = self.sessions.get(workload.key)
        if session is not None and (session.rule, session.gpus) == (rule, workload.gpus):
            return session
        if workload.job and workload.job.spec and (guaranteed := workload.job.spec.minimum_watts):
            action = replace(action, floor_watts=max(action.floor_watts, math.ceil(guaranteed)))
        return Session(rule=rule, gpus=workload.gpus, tuner=Tuner(action))

    async def _advance(
        self, session: Session, workload: Workload, snapshot: Snapshot, gpus: Mapping[str, GpuFacts]
    ) -> None:
        """Feed one sample to a session's tuner. Raises `Unmeasurable` or `NotDone`."""
        sample = sample_of(workload, snapshot)
        tuner = session.tuner
        for uuid in workload.gpus:
            if len(gpus[uuid].workloads) > 1:
                raise NotDone("the GPU is shared with another workload")
            if reason := self._authorizer.blocked or self._limits.power.gpu_error(uuid):
                raise NotDone(reason)
        saved_before = tuner.saved_joules
        phase_before = session.phase
        tuner.observe(sample)
        if tuner.saved_joules is not None:
            self._add_saving(workload, tuner.saved_joules - (saved_before or 0.0))
        # The search needs a ticket from the moment that it first wants to lower the limit.
        if tuner.limit_watts and tuner.latest and not session.is_authorized:
            gpu = gpus[workload.gpus[0]]
            rule = session.rule
            ticket = await self._authorizer.authorize(
                rule,
                gpu,
                str(rule.action),
                target=f"job {workload.id}",
                measured=("work per second", tuner.latest.work_per_second),
            )
            session.is_authorized = True
            self._nursery.start_soon(self._confirm, ticket, rule, gpu, tuner.limit_watts)
        if session.is_authorized and session.phase != phase_before:
            message = f"{session.rule.id} on {workload.name}: {session.detail}"
            self._deps.emit(message)
            if workload.job and (curve := tuner.curve()):
                self._deps.curves.learn(workload.job, curve)
            await self._deps.executor.audit_event(message, target=f"job {workload.id}")

    def _add_saving(self, workload: Workload, joules_per_gpu: float) -> None:
        joules = joules_per_gpu * len(workload.gpus)
        self.node_saved_joules = (self.node_saved_joules or 0.0) + joules
        # Reinsert the entry, so that the least recently updated one is first, and is dropped.
        self.saved_joules[workload.key] = self.saved_joules.pop(workload.key, 0.0) + joules
        if len(self.saved_joules) > SAVINGS_MAX:
            del self.saved_joules[next(iter(self.saved_joules))]

    async def _confirm(self, ticket: Ticket, rule: Rule, gpu: GpuFacts, watts: int) -> None:
        is_done, outcome = await self._limits.read_back(gpu.uuid, watts)
        await self._authorizer.finish(ticket, rule, gpu, outcome, is_done=is_done)
