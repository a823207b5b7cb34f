"""The *launch file*, in which the agent describes one attempt of a job to its supervisor.

An agent reads the launch files of other releases, so a key keeps its name and its meaning.
"""

from typing import Literal, NotRequired, TypedDict

LAUNCH_SCHEMA = "esnode.job_launch/1"


class LaunchUser(TypedDict):
    """The user who runs the job."""

    uid: int
    gid: int
    groups: list[int]


class ResumeSettings(TypedDict):
    """The arguments that make the program load its own checkpoint, and when to add them."""

    words: list[str]
    folder: str
    since_unix_seconds: float
    has_started: bool


class InteractiveSettings(TypedDict):
    """The terminal of an interactive job."""

    timeout_seconds: float
    """A client that is silent for this long has gone."""


class CgroupSettings(TypedDict):
    """The job's cgroups, which the agent has created."""

    kind: str
    paths: list[str]


class StopSettings(TypedDict):
    """How and when the supervisor stops the job."""

    signal: str
    """The signal's name without `SIG`."""
    is_signalled_by_agent: bool
    """The command runs a container, which the agent signals through its engine."""
    grace_seconds: float
    after_seconds: float | None
    """When the supervisor enforces the time limit; None without a limit."""


class RestartSettings(TypedDict):
    """When the supervisor starts the command again."""

    policy: str
    backoff_seconds: float
    backoff_seconds_max: float
    maximum: int
    reset_after_seconds: float


class LogSettings(TypedDict):
    """How much of the job's output is stored."""

    bytes_max: int
    files: int
    kept_name: str
    """The user's file for output that outgrows the store; empty if such output is deleted."""


class Launch(LaunchUser):
    """The content of the launch file."""

    schema: str
    job: str
    epoch: int
    attempt: int
    name: str
    folder: str
    argv: list[str]
    resume: ResumeSettings | None
    has_terminal: bool
    interactive: InteractiveSettings | Literal[False]
    gpus: list[str]
    environment: dict[str, str]
    exec_environment: dict[str, str] | None
    """The variables for `job exec`, if they differ from the job's."""
    takes_requests: bool
    imports_at_start: bool
    log_copy: str
    workdir: str
    boot_id: str
    cgroup: CgroupSettings
    cpus: list[int]
    nice: int
    umask: int
    files: dict[str, str]
    """The checksum of each file at submission, by path."""
    scripts: dict[str, str]
    """The packed content of each stored script, by path."""
    project: str
    socket_directories: list[str]
    limits: dict[str, int]
    notes: list[str]
    """Lines for the start of the job's log."""
    stop: StopSettings
    may_be_requeued: bool
    restart: RestartSettings
    logs: LogSettings
    streams: NotRequired[tuple[int, ...]]
    """The standard streams of a command of `job exec`. This key is never written to the file."""
