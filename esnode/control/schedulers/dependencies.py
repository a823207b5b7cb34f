"""The agent components that the scheduler integration uses."""

from collections.abc import Callable
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.config import Config
from esnode.control.conditions import ConditionMonitor
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import (
    SCHEDULER,
    Evidence,
    Execute,
    Mode,
    Proposal,
    Skip,
    Ticket,
)
from esnode.control.schedulers.model import Backend, SchedulerError
from esnode.federation.peers import PeerAccess
from esnode.jobs.cluster.evacuation.evictions import Evictions


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerDependencies:
    """The components that the scheduler-neutral code reads from or acts through."""

    config: Config
    folder: Path
    """Where the integration stores its state."""
    backend: Backend
    """Talks to Slurm or Kubernetes."""
    executor: ActionExecutor
    """Applies the *guardrails*: each controller's mode, rate limit and pause."""
    monitor: ConditionMonitor
    """Reports failing and hot GPUs, and power shortages."""
    peers: PeerAccess
    """The other nodes of the cluster."""
    emit: Callable[[str], None]
    """Publishes an event."""
    evictions: Evictions | None = None
    """The node's migration limits, if they are shared with esnode's own jobs."""

    def blocked(self, feature: str = SCHEDULER.name) -> str:
        """Return why a controller may not change anything; empty if it may."""
        rules = self.executor.guardrails
        if rules.configured_mode(feature) is Mode.OBSERVE:
            return f'dry run; set control_{feature} = "enforce" to act'
        return rules.state.tripped.get(feature) or self.executor.why_cannot_act(feature)

    async def authorize(
        self, feature: str, *, rule: str, target: str, action: str, evidence: str
    ) -> Ticket:
        """Pass an action through the guardrails, or raise `SchedulerError`."""
        condition = Evidence(
            what=f"{rule}:",
            value=evidence,
            age_seconds=0.0,  # conditions are derived from fresh readings only
            interval_seconds=self.config.scrape_interval,
            source="agent",
        )
        verdict = await self.executor.authorize(
            Proposal(
                feature=feature, rule=rule, target=target, action=action, evidence=(condition,)
            )
        )
        if isinstance(verdict, Skip) and verdict.reason == "no-effect":
            raise SchedulerError(f"{verdict.line}; run `esnode control resume {feature}`")
        if not isinstance(verdict, Execute):
            raise SchedulerError(self.blocked(feature) or verdict.line)
        return verdict.ticket
