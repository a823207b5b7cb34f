"""Keys of the Slurm and Kubernetes integration. Imported by `esnode --help`.

Each field is declared as ``key(default, (metavar, parser), help text)``. A *job class* names a
group of jobs in the scheduler's terms, such as ``qos:high`` or ``namespace:research``.
"""

import re
from collections.abc import Mapping

from cluster.base.structs import base_dataclass
from esnode.base.inputs.errors import BadValue
from esnode.config import values
from esnode.config.history_keys import HistoryKeys
from esnode.config.schema import BOOLEAN, COUNT, INTERVAL, MODE, RATIO, key

CLASS_KINDS = {"slurm": ("qos", "partition"), "kubernetes": ("priorityclass", "namespace")}


def _parse_job_class(value: object) -> str:
    kind, _, name = (part.strip() for part in values.parse_text(value).partition(":"))
    if not name or not any(kind.lower() in kinds for kinds in CLASS_KINDS.values()):
        raise BadValue(
            "must name jobs as qos:NAME, partition:NAME, priorityclass:NAME or namespace:NAME"
        )
    # Slurm ignores the case of a QOS, but not of a partition.
    return f"qos:{name.lower()}" if kind.lower() == "qos" else f"{kind.lower()}:{name}"


def _parse_priorities(value: object) -> tuple[tuple[str, str], ...]:
    pairs = value.items() if isinstance(value, Mapping) else values.parse_pairs(value)
    parse_priority = values.whole_number_to(3)
    parsed = [(_parse_job_class(name), str(parse_priority(number))) for name, number in pairs]
    return values.parse_pairs(values.each_key_once(parsed))


def _parse_node_name(value: object) -> str | None:
    name = values.parse_optional_text(value)
    if name and (name.upper() == "ALL" or not re.fullmatch(r"\w[\w.-]*", name, re.ASCII)):
        raise BadValue("must be the name of one node, not a host list")
    return name


@base_dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerKeys(HistoryKeys):
    """Scheduler settings, inherited by `keys.Config`."""

    scheduler: str = key(
        "none",
        ("none|slurm|kubernetes", values.one_of("none", *CLASS_KINDS)),
        "The scheduler that places jobs on this node.",
    )
    control_scheduler: str = key(
        "observe",
        MODE,
        "Drain this node, publish its power headroom and migrate jobs through the scheduler. "
        "Observe mode only reports the actions. Off also ignores job priorities, and removes "
        "everything that the agent has set in the scheduler.",
    )
    control_scheduler_per_hour: int = key(
        60,
        COUNT,
        "Maximum drains and headroom changes per hour. If exceeded, the controller falls back to "
        "observe mode until an operator resumes it.",
    )
    scheduler_interval: float = key(30.0, INTERVAL, "Time between polls of the scheduler.")
    scheduler_priorities: tuple[tuple[str, str], ...] = key(
        (),
        ("CLASS=N[,...]", _parse_priorities),
        "Power priority, from 0 (highest) to 3, by job class: qos:NAME, partition:NAME, "
        "priorityclass:NAME or namespace:NAME. Other jobs have power_priority.",
    )
    scheduler_migrate: tuple[str, ...] = key(
        (),
        ("CLASS[,CLASS]", values.list_of(_parse_job_class)),
        "Job classes that may be migrated without each job opting in.",
    )
    scheduler_drain_ratio: float = key(
        0.25,
        RATIO,
        "Largest fraction of a rack's nodes that is drained automatically, rounded down to at "
        "least one node. 0 disables automatic drains.",
    )
    scheduler_migration_cooldown: float = key(
        600.0,
        INTERVAL,
        "Time that a pod or requeued job must run before heat, power or a policy migrates it.",
    )
    scheduler_migration_timeout: float = key(
        600.0,
        INTERVAL,
        "Time for a migrating job to stop and restart, after which holds and steering are undone.",
    )
    scheduler_shortage_duration: float = key(
        300.0, INTERVAL, "Time that a power shortage must last before a job is migrated."
    )
    kubernetes_watch_events: bool = key(
        False,
        BOOLEAN,
        "Also use pod Events for root causes. Events cannot be selected by node, so every agent "
        "then receives those of the whole cluster. Evictions and crashes are seen without them.",
    )
    slurm_node_name: str | None = key(
        None,
        ("NAME", _parse_node_name),
        "This node's NodeName. Default: the name that slurm.conf gives this host.",
    )
    slurm_bin_path: str | None = key(
        None,
        ("PATH", values.parse_optional_text),
        "Directory of scontrol, squeue, sinfo and scancel. Default: search $PATH.",
    )
    slurm_headroom_weights: str = key(
        "auto",
        ("auto|on|off", values.one_of("auto", "on", "off")),
        "Raise the node's weight while its rack is short of power. Weights override Slurm's "
        "topology, so auto is off where a topology is configured.",
    )
    slurm_undrain_check: str | None = key(
        None,
        ("PATH", values.parse_optional_text),
        "Program that must exit with 0, within 2 minutes, before the agent ends its own drain. "
        "Otherwise the node stays drained until an administrator resumes it.",
    )


def foreign_job_classes(config: SchedulerKeys) -> list[str]:
    """Return an error for each job class that the configured scheduler does not have."""
    kinds = CLASS_KINDS.get(config.scheduler)
    named = [("scheduler_priorities", name) for name, _ in config.scheduler_priorities]
    named += [("scheduler_migrate", name) for name in config.scheduler_migrate]
    return [
        f"{setting}: {config.scheduler} has no {name!r}; use {' or '.join(kinds)}"
        for setting, name in named
        if kinds and name.partition(":")[0] not in kinds
    ]
