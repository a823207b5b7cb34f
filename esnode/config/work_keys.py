"""The keys of work: jobs, their checkpoints, and what the agent may do about them by itself.

Its own file because the table of keys is long, and these belong together. It imports nothing heavy,
because `esnode --help` reads it.
"""

from cluster.base.structs import base_dataclass
from esnode.config import values
from esnode.config.host_keys import HostKeys
from esnode.config.schema import BOOLEAN, COUNT, GIBIBYTES, INTERVAL, MODE, key


@base_dataclass(frozen=True, slots=True, kw_only=True)
class WorkKeys(HostKeys):
    """A part of the whole configuration, see `keys.Config`."""

    # -- jobs ------------------------------------------------------------------------------------
    jobs_from_peers: str = key(
        "users",
        ("none|users|all", values.one_of("none", "users", "all")),
        "Whose jobs this node takes from other nodes of its cluster: nobody's, those of users who "
        "are known here by the same number and name (never root's), or also root's.",
    )
    jobs_to_peers: bool = key(
        True,
        BOOLEAN,
        "Whether a job that was submitted here goes to another node where it is better off. A job "
        "with placement.pinned never does.",
    )
    checkpoint_budget_gib: int = key(
        200,
        GIBIBYTES,
        "GiB that checkpoints of jobs from other nodes may take in the state folder, all together.",
    )
    checkpoint_free_gib: int = key(
        10,
        GIBIBYTES,
        "GiB of that disk that stay free; a checkpoint that would take them is refused.",
    )
    checkpoint_rate_mib_per_second: int = key(
        0,
        ("SIZE", values.size_in(1024**2, "/s")),
        "How fast checkpoints are fetched at most, so that they do not fight with the jobs' own "
        "traffic; 0: as fast as it goes.",
    )

    # -- what the agent may do by itself ---------------------------------------------------------
    control_mode: str | None = key(
        None,
        MODE,
        "Default mode of all controllers: control_thermal, control_preemption, control_sharing, "
        "control_migration and power_control. A mode that is set explicitly wins. Note that "
        "observe and off also stop enforcing the rack power budget. Unset: power_control "
        "enforces, the others observe.",
    )
    control_thermal: str = key(
        "observe",
        MODE,
        "Whether a GPU that is too hot gets less power and no more work. With observe it is only "
        "said what would be done.",
    )
    control_thermal_per_hour: int = key(
        60,
        COUNT,
        "How many things thermal care may begin within an hour; one more, and it only observes "
        "until somebody resumes it.",
    )
    control_preemption: str = key(
        "observe",
        MODE,
        "Whether a job of low priority that allows it makes room for one of higher priority. With "
        "observe it is only said what would be done.",
    )
    control_preemption_per_hour: int = key(
        6,
        COUNT,
        "How many jobs may be made to make room within an hour; one more, and it only observes "
        "until somebody resumes it.",
    )
    control_sharing: str = key(
        "observe",
        MODE,
        "Whether a preemptible job has a smaller share of processors and power while one of higher "
        "priority runs beside it. With observe it is only said what would be done.",
    )
    control_sharing_per_hour: int = key(
        60,
        COUNT,
        "How many jobs may be given a smaller share within an hour; one more, and it only observes "
        "until somebody resumes it.",
    )
    control_migration: str = key(
        "observe",
        MODE,
        "Whether jobs leave this node when it is too hot, about to fail, or short of power for "
        "long. With observe it is only said what would be done. An operator's drain is always "
        "carried out.",
    )
    control_migration_per_hour: int = key(
        12,
        COUNT,
        "How many jobs may leave within an hour; one more, and it only observes until somebody "
        "resumes it.",
    )
    control_settle: float = key(
        60.0,
        INTERVAL,
        "For so long after the agent's start, a step of the clock, or the machine's waking up, "
        "nothing is begun: what was measured before says nothing.",
    )
    orchestrator_enable_thermal_management: bool = key(
        False, BOOLEAN, 'The predecessor\'s way to say control_thermal = "enforce".'
    )
    orchestrator_enable_flash_preemption: bool = key(
        False, BOOLEAN, 'The predecessor\'s way to say control_preemption = "enforce".'
    )
