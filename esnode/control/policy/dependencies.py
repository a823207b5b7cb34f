"""The agent components that policies use."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass
from esnode.config import Config
from esnode.control.executor import ActionExecutor
from esnode.federation.service import ClusterService
from esnode.jobs.cluster.service import ClusterJobService
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.power.node.controller import PowerController

if TYPE_CHECKING:
    from esnode.control.alerts.delivery import Receiver
    from esnode.control.schedulers.service import SchedulerService


class PolicyRefused(Exception):
    """A policy request was not carried out. The message says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyDependencies:
    """Everything outside this package that policies read or act through."""

    config: Config
    state_folder: Path
    executor: ActionExecutor
    """Applies the guardrails to actions, and writes the audit log."""
    power: PowerController
    jobs: WorkloadManager
    migration: ClusterJobService
    cluster: ClusterService
    risk_scores: Callable[[], Mapping[str, float]]
    """From 0 to 100, by GPU UUID."""
    emit: Callable[[str], None]
    """Publishes an event."""
    scheduler: SchedulerService | None = None
    """The link to an external scheduler, if there is one."""
    receivers: list[Receiver] | None = None
    """The alert receivers, if policies share them with cluster alerts."""

    @property
    def folder(self) -> Path:
        """The directory of stored profiles and limits."""
        return self.state_folder / "policy"

    @property
    def curves(self) -> LearnedCurves:
        """The curves that placement and migration use."""
        return self.migration.scheduler.curves
