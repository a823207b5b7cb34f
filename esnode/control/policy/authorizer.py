"""Passes policy actions through the guardrails and the audit log, and counts their results.

Terms:

- A *rule* is one condition with one action. Profile files and the CLI call it a *policy*.
- A *ticket* is the guardrails' permission for one action. The action's result closes it.
"""

import zlib
from collections import Counter

from esnode.control.guardrails.types import (
    POLICY,
    ActionResult,
    Evidence,
    Execute,
    Mode,
    Proposal,
    Ticket,
)
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.model import Rule

READ_BACK_SECONDS = 15.0
"""How long an action waits for its effect to show before it counts as failed."""
DRY_RUN = 'dry run; set enforcement_mode = "enforce" to act'


class NotDone(Exception):
    """An action was not carried out. The message says why."""


def fingerprint(rule: Rule) -> str:
    """Identify a rule's content, so that an edited rule does not inherit a cooldown."""
    content = f"{rule.condition_text} {rule.severity} {rule.action!r}"
    return f"{rule.id}@{zlib.crc32(content.encode()):08x}"


class PolicyAuthorizer:
    """Issues and closes the tickets of policy actions."""

    def __init__(self, deps: PolicyDependencies) -> None:
        self._deps = deps
        self.results: Counter[tuple[str, str, bool]] = Counter()
        """Action counts, by rule name, GPU UUID and whether the action succeeded."""

    @property
    def is_enforcing(self) -> bool:
        """Whether the configuration lets policies act."""
        return self._deps.executor.guardrails.configured_mode(POLICY.name) is Mode.ENFORCE

    @property
    def blocked(self) -> str:
        """Why no action can start now; empty if one can."""
        executor = self._deps.executor
        if not self.is_enforcing:
            is_off = executor.guardrails.mode(POLICY.name) is Mode.OFF
            return 'enforcement_mode is "off"' if is_off else DRY_RUN
        reason = executor.guardrails.state.tripped.get(POLICY.name) or executor.why_cannot_act(
            POLICY.name
        )
        if not reason and executor.guardrails.is_settling(executor.now):
            return "waiting for control_settle after an agent start or clock step"
        return reason

    async def authorize(
        self,
        rule: Rule,
        gpu: GpuFacts,
        action: str,
        *,
        target: str = "",
        owners: tuple[str, ...] = (),
        measured: tuple[str, float] | None = None,
    ) -> Ticket:
        """Return a ticket for an action, or raise `NotDone`.

        `target` names what is acted on, and defaults to the GPU. `owners` are the users whose
        processes the action ends. `measured` is a description and a value that replace the rule's
        condition as the evidence in the audit log.
        """
        if rule.condition is None and not measured and gpu.reading:
            limit_watts = gpu.reading.power_limit_enforced_watts
            measured = None if limit_watts is None else ("always; power limit", limit_watts)
        what, value = measured or (f"{rule.condition_text}, reading", gpu.value_for(rule))
        evidence = Evidence(
            what=what,
            value=value,
            age_seconds=gpu.age_seconds,
            interval_seconds=self._deps.config.scrape_interval,
            source="telemetry",
        )
        verdict = await self._deps.executor.authorize(
            Proposal(
                feature=POLICY.name,
                rule=fingerprint(rule),
                target=target or f"gpu {gpu.uuid}",
                action=action,
                evidence=(evidence,),
                about=(gpu.uuid, rule.name, *(workload.id for workload in gpu.workloads)),
                gpu_owners=owners,
            )
        )
        if isinstance(verdict, Execute):
            return verdict.ticket
        raise NotDone(self.blocked or verdict.line)

    async def finish(
        self, ticket: Ticket, rule: Rule, gpu: GpuFacts, outcome: str, *, is_done: bool
    ) -> None:
        """Record an action's result."""
        self.results[rule.name, gpu.uuid, is_done] += 1
        self._deps.emit(f"{rule.id} on GPU {gpu.index}: {'' if is_done else 'not done: '}{outcome}")
        result = ActionResult.DONE if is_done else ActionResult.FAILED
        await self._deps.executor.record_result(
            ticket, result, read_back=outcome, has_effect=is_done
        )
