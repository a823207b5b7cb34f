"""Evaluates the rules and carries out the actions of those that are active."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

import structlog
import trio

from cluster.base.structs import replace
from esnode.base.clock import unix_seconds
from esnode.base.state_file import StateFile
from esnode.control.alerts.delivery import RESEND_SECONDS, Notification, make_receivers
from esnode.control.guardrails.types import Ticket
from esnode.control.policy.authorizer import (
    READ_BACK_SECONDS,
    NotDone,
    PolicyAuthorizer,
    fingerprint,
)
from esnode.control.policy.bindings import Binding, BindingTable, Effect, Key
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.job_actions import JobActions
from esnode.control.policy.limits import PolicyLimits
from esnode.control.policy.model import (
    Alert,
    KillProcess,
    LockClock,
    Migrate,
    Profile,
    ThrottlePower,
)
from esnode.control.policy.trigger import RuleState
from esnode.control.polling import wait_for

log = structlog.get_logger("esnode.policy")


class Enforcer:
    """Turns active rules into requested limits, alerts and job actions.

    A limit or an alert is recorded as an `Effect` in `table`, which lasts while its rule is active.
    The engine writes the limits; this class only reads them back, to close each action's ticket. A
    migration or a kill runs as a task of its own.
    """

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
        self._job_actions = JobActions(deps, authorizer)
        self._resend_at = 0.0
        """When the firing alerts are next sent to Alertmanager again."""
        self.file = StateFile(deps.folder / "effects.json", list[tuple[Key, Effect]])
        self.table = BindingTable(deps.config.dampening_interval)
        self.violations: Counter[tuple[str, str]] = Counter()
        """Evaluations that met the condition, by policy and GPU."""
        self.receivers = deps.receivers or make_receivers(deps.config)

    async def start(self) -> None:
        """Restore the effects of the previous run, and start alert delivery."""
        self.table.effects = {
            key: effect
            for key, effect in await self.file.load()
            if effect.alert or self._authorizer.is_enforcing
        }
        for receiver in self.receivers:
            self._nursery.start_soon(receiver.run)

    async def evaluate(
        self, profiles: Iterable[Profile], gpus: Mapping[str, GpuFacts], now: float
    ) -> None:
        """Run one enforcement cycle.

        The cycle updates the rules, reports the alerts that ended and the rules that began to flap,
        acts on the violated rules, and persists the effects.
        """
        were_flapping = self._flapping()
        for ended in self.table.update(profiles, gpus, now):
            if ended.alert is not None:
                self._notify(replace(ended.alert, ended_unix_seconds=unix_seconds()))
        for profile, policy, uuid in self._flapping() - were_flapping:
            message = f"{profile}/{policy} is flapping on {uuid}; add a duration or more hysteresis"
            self._deps.emit(message)
            await self._deps.executor.audit_event(message, target=uuid)
        for binding in self.table.bindings.values():
            if not binding.trigger.is_active:
                binding.detail = ""
            if binding.gpu is None or not binding.trigger.is_violated:
                continue
            if binding.rule.condition:
                self.violations[binding.rule.name, binding.gpu.uuid] += 1
            if binding.trigger.is_active and now >= binding.next_attempt_seconds:
                try:
                    await self._act(binding, binding.gpu, now)
                except NotDone as reason:
                    binding.detail = f"not done: {reason}"
        await self.file.save(list(self.table.effects.items()))

    def _flapping(self) -> set[Key]:
        bindings = self.table.bindings.values()
        return {binding.key for binding in bindings if binding.trigger.state is RuleState.FLAPPING}

    async def _act(self, binding: Binding, gpu: GpuFacts, now: float) -> None:
        """Start the action of an active binding, unless its effect is in place. Raises
        `NotDone`.
        """
        effect = self.table.effects.get(binding.key)
        match action := binding.rule.action:
            case ThrottlePower():
                await self._throttle(binding, gpu, action, None if effect is None else effect.watts)
            case LockClock() if effect is None or effect.megahertz != action.megahertz:
                ticket = await self._authorizer.authorize(binding.rule, gpu, str(action))
                self._hold(binding, megahertz=action.megahertz)
                self._nursery.start_soon(
                    self._confirm_clock, ticket, binding, gpu, action.megahertz
                )
            case Alert() if effect is None:
                binding.next_attempt_seconds = now + self._deps.config.dampening_interval
                self._raise_alert(binding, gpu, action)
            case KillProcess() | Migrate() if gpu.workloads:
                binding.next_attempt_seconds = math.inf  # until the task has ended
                self._nursery.start_soon(self._remove_work, binding, gpu)
            case _:
                pass

    def _hold(self, binding: Binding, **held: Any) -> None:
        """Record the binding's effect. `held` are the `Effect` fields that its action uses."""
        rule = binding.rule
        binding.detail = ""
        self.table.effects[binding.key] = Effect(
            fingerprint=fingerprint(rule), action_type=type(rule.action).__name__, **held
        )

    async def _throttle(
        self, binding: Binding, gpu: GpuFacts, action: ThrottlePower, held_watts: int | None
    ) -> None:
        """Request the next power limit. `held_watts` is the limit that this binding
        already holds.
        """
        if self._authorizer.is_enforcing and (reason := self._limits.power.gpu_error(gpu.uuid)):
            raise NotDone(reason)
        current = None if gpu.reading is None else gpu.reading.power_limit_enforced_watts
        if current is None:
            raise NotDone("the current power limit is unknown")
        watts = action.next_watts(held_watts or round(current), max(1, gpu.minimum_watts))
        if watts != held_watts:
            ticket = await self._authorizer.authorize(
                binding.rule, gpu, f"limit power to {watts} W"
            )
            binding.next_attempt_seconds = ticket.at_seconds + self._deps.config.dampening_interval
            self._hold(binding, watts=watts)
            self._nursery.start_soon(self._confirm_power, ticket, binding, gpu, watts)

    async def _confirm_power(
        self, ticket: Ticket, binding: Binding, gpu: GpuFacts, watts: int
    ) -> None:
        is_done, outcome = await self._limits.read_back(gpu.uuid, watts)
        await self._finish(ticket, binding, gpu, outcome, is_done=is_done)

    async def _confirm_clock(
        self, ticket: Ticket, binding: Binding, gpu: GpuFacts, megahertz: int
    ) -> None:
        accepted = self._limits.megahertz
        errors = self._limits.clock_errors

        def is_set() -> bool:
            return accepted.get(gpu.uuid, math.inf) <= megahertz

        await wait_for(lambda: is_set() or gpu.uuid in errors, READ_BACK_SECONDS)
        outcome = f"clock limit {megahertz} MHz" if is_set() else errors.get(gpu.uuid, "timed out")
        await self._finish(ticket, binding, gpu, outcome, is_done=is_set())

    async def _finish(
        self, ticket: Ticket, binding: Binding, gpu: GpuFacts, outcome: str, *, is_done: bool
    ) -> None:
        binding.detail = outcome if is_done else f"not done: {outcome}"
        await self._authorizer.finish(ticket, binding.rule, gpu, outcome, is_done=is_done)

    async def _remove_work(self, binding: Binding, gpu: GpuFacts) -> None:
        """Migrate or kill each workload on the GPU, and then allow the binding's next attempt."""
        outcomes = []
        for workload in gpu.workloads:
            try:
                async with self._deps.executor.closing_tickets():
                    outcomes.append(await self._job_actions.act(binding.rule, gpu, workload))
            except (NotDone, OSError) as reason:
                outcomes.append(f"not done: {reason}")
            except Exception as error:  # a distributed profile must not crash every agent
                log.exception("policy_action_failed", policy=binding.rule.id)
                outcomes.append(f"not done: internal error ({type(error).__name__})")
        binding.detail = "; ".join(outcomes)
        binding.next_attempt_seconds = (
            self._deps.executor.now + self._deps.config.dampening_interval
        )

    def _raise_alert(self, binding: Binding, gpu: GpuFacts, action: Alert) -> None:
        rule = binding.rule
        node = gpu.tags["node"]
        labels = {
            "alertname": rule.name,
            "profile": rule.profile,
            "severity": rule.severity,
            "node": node,
            "uuid": gpu.uuid,
            "channel": action.channel,
        }
        alert = Notification(
            labels={name: value for name, value in labels.items() if value},
            summary=" ".join(action.message.split()) or rule.id,
            description=f"{node} GPU {gpu.index}: {rule.condition}, was {gpu.value_for(rule):.4g}",
            started_unix_seconds=unix_seconds(),
        )
        self._hold(binding, alert=alert)
        self._authorizer.results[rule.name, gpu.uuid, True] += 1
        self._notify(alert)

    def _notify(self, alert: Notification) -> None:
        log.warning("policy_alert", policy=alert.labels["alertname"], detail=alert.line)
        self._deps.emit(alert.line)
        for receiver in self.receivers:
            receiver.send(alert)

    def repeat_alerts(self, now: float) -> None:
        """Send the firing alerts to Alertmanager again when that is due."""
        if now < self._resend_at:
            return
        self._resend_at = now + RESEND_SECONDS
        for receiver in self.receivers:
            for effect in self.table.effects.values():
                if receiver.is_alertmanager and effect.alert is not None:
                    receiver.send(effect.alert)
