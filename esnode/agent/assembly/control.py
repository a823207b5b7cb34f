"""Builds the action executor with each controller's configured mode and rate limit.

The *executor* authorizes and audits every automatic action. A *feature* is one controller's entry
in it. A mode is ``off``, ``observe`` (a dry run) or ``enforce``.
"""

from collections.abc import Callable
from pathlib import Path

from cluster.base.structs import replace
from esnode.base.clock import boottime_seconds, monotonic_seconds, unix_seconds
from esnode.config import Config
from esnode.control.executor import ActionExecutor, Clocks
from esnode.control.guardrails.rules import Pause
from esnode.control.guardrails.types import (
    MIGRATION,
    OVERDRAW,
    POLICY,
    PREEMPTION,
    SCHEDULER,
    SHARING,
    THERMAL,
    Mode,
)


def make_executor(
    config: Config,
    state_folder: Path,
    notify: Callable[[str], None],
    freeze: Callable[[], Pause | None] = lambda: None,
) -> ActionExecutor:
    """Build the action executor, without I/O."""
    scheduler = replace(
        SCHEDULER,
        per_hour_count=config.control_scheduler_per_hour,
        cooldown_seconds=config.scheduler_interval,
    )
    overdraw = replace(OVERDRAW, per_hour_count=config.control_overdraw_per_hour)
    features = [
        replace(THERMAL, per_hour_count=config.control_thermal_per_hour),
        replace(PREEMPTION, per_hour_count=config.control_preemption_per_hour),
        replace(SHARING, per_hour_count=config.control_sharing_per_hour),
        replace(MIGRATION, per_hour_count=config.control_migration_per_hour),
        replace(
            POLICY,
            per_hour_count=config.control_policy_per_hour,
            cooldown_seconds=config.dampening_interval,
        ),
    ]
    if config.scheduler != "none":
        features.append(scheduler)
    if config.control_overdraw != "off":
        features.append(overdraw)
    return ActionExecutor(
        tuple(features),
        {
            THERMAL.name: Mode(config.control_thermal),
            PREEMPTION.name: Mode(config.control_preemption),
            SHARING.name: Mode(config.control_sharing),
            MIGRATION.name: Mode(config.control_migration),
            SCHEDULER.name: Mode(config.control_scheduler),
            OVERDRAW.name: Mode(config.control_overdraw),
            POLICY.name: Mode(config.enforcement_mode.replace("monitor", "observe")),
        },
        state_folder,
        clocks=Clocks(boottime=boottime_seconds, monotonic=monotonic_seconds, unix=unix_seconds),
        notify=notify,
        settling_seconds=config.control_settle,
        freeze=freeze,
    )
