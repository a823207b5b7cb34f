"""The supervisor's launch and state files.

Both formats must stay compatible, because an upgraded agent adopts older supervisors.

The *supervisor* is a small process that runs one job and outlives the agent. The agent tells it
what to run in the *launch file*, and it reports back in the *state file*. Both are in the job's
directory. The *epoch* increases whenever the job changes its node.

Besides these two files and those that the constants below name, a job's directory holds:

- `output.log`, and its rotated copies.
- `long-output.json`, `long-output/`: where the output before those is kept.
- `.state.exit`: space that is reserved for the last state, in case the disk is full by then.
- `use.json`: the job's energy, tokens and served models.
- `checkpoint-request.json`: the last checkpoint request.
- `container.json`, `bin/`: the job's container, and the wrappers of container programs.
- `sessions/`: the terminals of `job exec`.
- `time-limit.json`: a time limit that was changed while the job ran.
- `terminal.sock`, `terminal-end.json`: an interactive job's terminal, and its last output.
- `hook/`, `hook-request.json`: the training hook, and the last request to it.
- `esnode-bash-startup`: the file that each bash of a job with a checkpoint reads first.
"""

import hashlib
import json
import math
import os
from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cluster.base.files import CredentialsError, replace_file
from cluster.base.structs import dataclass
from esnode.config.load import AGENT_DIR_VARIABLE
from esnode.jobs.hook.esnode_hook import bash_startup
from esnode.jobs.hook.esnode_hook.environment import RESUME_ARGUMENTS
from esnode.jobs.model.caller import CALLER_VARIABLES, caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.gpu_options import on_own_gpus
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import may_restart_after_interruption
from esnode.jobs.model.outside_sessions import uses_outside_session
from esnode.jobs.model.program import PATH
from esnode.jobs.model.references import expanded_path
from esnode.jobs.model.script_arguments import code_with_arguments
from esnode.jobs.model.several_nodes import spans_several_nodes
from esnode.jobs.model.spec import KEYS, JobSpec, saving_seconds
from esnode.jobs.model.variable_names import with_real_names
from esnode.jobs.process.adapters import JobAllocation, StartRefused
from esnode.jobs.process.containers.arguments import run_arguments
from esnode.jobs.process.gpu_environment import gpu_environment
from esnode.jobs.process.inheritance import Inheritance
from esnode.jobs.process.ports import MASTER_VARIABLES, on_own_port
from esnode.jobs.process.resume_arguments import resume_launch
from esnode.jobs.process.terminal import SUPERVISOR_SILENCE_SECONDS
from esnode.jobs.supervisor.launch_file import LAUNCH_SCHEMA, Launch
from esnode.jobs.supervisor.output_record import FALLBACK_FOLDER
from esnode.jobs.supervisor.requests import TIME_LIMIT_FILE
from esnode.jobs.supervisor.state_file import STATE_FILE, STATE_SCHEMA

if TYPE_CHECKING:
    from esnode.jobs.process.training_hook import TrainingHook

FENCE = "fence"
"""Holds the latest epoch that was started on this node."""
LOCK = "lock"
"""Locked by the supervisor for as long as it lives."""
STOP_REQUEST = "stop-request"
"""Tells the supervisor that its SIGTERM comes from the agent, and not from a shutdown."""
WORK = "work"
"""The job's default working directory."""
SENT_WORK = f"{WORK}.sent"
"""The private directory that another node has taken. It serves `job reclaim`, and expires."""
USER_FOLDERS = (WORK, f"{WORK}.old", FALLBACK_FOLDER)
"""These hold what the job wrote, and do not expire with it."""
_OUTPUT_VARIABLES = {"PYTHONUNBUFFERED": "1", "TERM": "dumb", "PAGER": "cat", "GIT_PAGER": "cat"}
"""Unbuffers the job's output, and keeps pagers from waiting for a keyboard that it lacks."""
RESTART_BACKOFF_SECONDS_MAX = 60.0
RESTART_RESET_SECONDS = 600.0
_TIME_LIMIT_MARGIN_SECONDS = 2.0
PARSE_ERRORS = (ValueError, KeyError, TypeError, AttributeError, ArithmeticError, RecursionError)
"""Errors from parsing a corrupt file; jobs running as the agent's user can write to it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessIdentity:
    """A process identity that survives pid reuse and reboots."""

    pid: int
    start_ticks: int
    boot_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SupervisorState:
    """The state persisted by a supervisor."""

    epoch: int
    attempt: int | None
    """None if written by an older version."""
    phase: str
    """``starting``, ``running``, ``waiting``, ``stopping`` or ``ended``."""
    supervisor: ProcessIdentity
    main: ProcessIdentity | None
    """The process that runs the job's command."""
    restarts: int
    exit_code: int | None
    exit_signal: int | None
    exit_reason: str
    output_bytes: int | None
    output_lost_bytes: int | None
    is_proved_empty: bool
    """Whether the supervisor has confirmed that no process of the job remains."""
    error: str = ""
    ended_unix_seconds: float | None = None
    start_error: str = ""
    is_time_up: bool = False
    started_monotonic_seconds: float | None = None
    """None if written by a version before 0.7.0."""
    written_monotonic_seconds: float | None = None
    written_unix_seconds: float | None = None
    has_oom_kill: bool | None = None
    """Whether the command's last start lost a process to the OOM killer; None before 0.12.0."""
    is_settling: bool = False
    """No process remains and no restart is due, but a shutdown may yet change the result."""
    abandoned: str = ""
    """Describes the processes that were stopped because the command had exited."""
    edit_note: str = ""
    """Names the kept files that changed while the job ran, or says that those are unknown."""
    started_unix_seconds: float | None = None
    """When the command was last started."""


class StateUnreadable(Exception):
    """The supervisor's state file is corrupt or from a newer version."""


def launch_file(epoch: int) -> str:
    """Return the launch file name for an epoch."""
    return f"launch-{epoch}.json"


def was_launched(folder: Path, job: Job) -> bool:
    """Return whether this attempt may have been launched; the launch file is written first."""
    try:
        document = json.loads((folder / launch_file(job.epoch)).read_bytes())
        return bool(document.get("attempt", job.attempt) == job.attempt)
    except FileNotFoundError:
        return False
    except (OSError, *PARSE_ERRORS):
        return True  # unknown, so assume it was


def launched_workdir(folder: Path, job: Job) -> str | None:
    """Return the working directory of the job's last attempt here; None if unknown."""
    try:
        return str(json.loads((folder / launch_file(job.epoch)).read_bytes())["workdir"])
    except (OSError, *PARSE_ERRORS):
        return None


def launched_environment(folder: Path, job: Job) -> dict[str, str] | None:
    """Return the environment of the job's last attempt here; None if unknown."""
    try:
        return dict(json.loads((folder / launch_file(job.epoch)).read_bytes())["environment"])
    except (OSError, *PARSE_ERRORS):
        return None


def launch_document(
    job: Job,
    given: JobAllocation,
    folder: Path,
    home: str,
    cgroups: tuple[str, Sequence[str]],
    *,
    hides_other_gpus: bool = False,
    inherited: Inheritance | None = None,
    ports: Mapping[str, str] | None = None,
    sockets: Mapping[str, str] | None = None,
) -> Launch:
    """Build the launch file's content. Raises `StartRefused` if the spec cannot run."""
    spec = job.spec
    assert spec is not None
    inherited = inherited or Inheritance()
    workdir = spec.workdir or inherited.directory or str(folder / WORK)
    if not workdir.startswith("/"):
        raise StartRefused(f"workdir: {workdir!r} is not an absolute path")
    kind, paths = cgroups
    variables = dict(given.environment)
    variables |= gpu_environment(spec, given, hides_other_gpus=hides_other_gpus)
    environment = _environment(job, spec, variables, home, workdir, agent_of(folder.parent))
    environment[AGENT_DIR_VARIABLE] = str(folder.parent.parent.absolute())
    for name in (*CALLER_VARIABLES, *inherited.dropped_variables):
        environment.pop(name, None)
    caller = caller_process(dict(spec.environment))
    own = dict(ports or {})
    # A job from the library or an older command has only its command line to judge by.
    code = code_with_arguments(spec.command, {})
    if not (caller.uses_outside_session or uses_outside_session(code)):
        own |= sockets or {}
    if caller.has_several_nodes or spans_several_nodes(code, environment):
        own = {name: value for name, value in own.items() if name not in MASTER_VARIABLES}
    environment = own | environment  # a value that the user has set stays
    without_hook = dict(environment)
    if spec.is_instrumented:
        environment |= training_hook(job, folder).environment(launched_environment(folder, job))
        environment[RESUME_ARGUMENTS] = "[]"
    container = container_command(spec.command)
    if spec.checkpoint == "app" and not container:
        environment |= bash_startup.startup_variables(folder, environment)
    command = (
        run_arguments(container, job, environment, prefers_uuids=given.prefers_cuda_uuids)
        if container
        else on_own_port(on_own_gpus(spec.command, environment), environment.get("MASTER_PORT"))
    )
    return {
        "schema": LAUNCH_SCHEMA,
        "job": job.id,
        "epoch": job.epoch,
        "attempt": job.attempt,
        "name": spec.name,
        "folder": str(folder),
        "argv": list(command),
        "resume": resume_launch(job),
        "has_terminal": container is None,
        "interactive": spec.is_interactive and {"timeout_seconds": SUPERVISOR_SILENCE_SECONDS},
        "gpus": list(given.gpus),
        "environment": environment,
        # A command of `job exec` must not report steps or save checkpoints as the job.
        "exec_environment": without_hook if spec.is_instrumented else None,
        "takes_requests": True,
        "imports_at_start": True,
        "log_copy": expanded_path(spec.log_copy_path or "", job.id, spec.name),
        "workdir": workdir,
        "uid": job.owner.uid,
        "gid": job.owner.gid,
        "groups": list(job.owner.groups) or [job.owner.gid],
        "boot_id": given.boot_id,
        "cgroup": {"kind": kind, "paths": list(paths)},
        "cpus": list(given.cpus),
        "nice": 0,
        "umask": caller.umask,
        "files": dict(caller.files),
        "scripts": dict(caller.scripts),
        "project": caller.project,
        "socket_directories": sorted(set((sockets or {}).values())),
        "limits": dict(inherited.limits),
        "notes": list(inherited.notes),
        "stop": {
            "signal": spec.stop_signal,
            "is_signalled_by_agent": container is not None,
            "grace_seconds": spec.stop_grace_seconds,
            "after_seconds": _stop_after_seconds(job, spec),
        },
        "may_be_requeued": may_restart_after_interruption(job),
        "restart": {
            "policy": spec.restart_policy,
            "backoff_seconds": spec.restart_backoff_seconds,
            "backoff_seconds_max": RESTART_BACKOFF_SECONDS_MAX,
            "maximum": spec.restarts_max,
            "reset_after_seconds": RESTART_RESET_SECONDS,
        },
        "logs": {
            "bytes_max": spec.log_bytes_max,
            "files": spec.log_files_count,
            "kept_name": _kept_output_name(job, spec),
        },
    }


def _kept_output_name(job: Job, spec: JobSpec) -> str:
    """Name the user's file for output that outgrows the store; empty if such output is deleted."""
    limits = (spec.log_bytes_max, spec.log_files_count)
    if spec.adapter == "engine" or limits != (
        KEYS["logs.size"].default,
        KEYS["logs.files"].default,
    ):
        return ""
    # Each node that runs the job has its own part of the log.
    suffix = f"-{job.epoch}" if job.epoch > 1 else ""
    return f"{spec.name}-{job.id}{suffix}.log"


def training_hook(job: Job, folder: Path) -> TrainingHook:
    """Return the hook of an instrumented job."""
    from esnode.jobs.process.training_hook import TrainingHook

    assert job.spec is not None
    return TrainingHook(job, folder, Path(job.spec.workdir or folder / WORK))


def _stop_after_seconds(job: Job, spec: JobSpec) -> float | None:
    """Return when the supervisor enforces the time limit: after the agent's drain and save."""
    if not spec.time_limit_seconds:
        return None
    seconds = max(0.0, spec.time_limit_seconds - job.limit_used_seconds)
    return seconds + saving_seconds(spec) + _TIME_LIMIT_MARGIN_SECONDS


def has_older_supervisor(folder: Path, job: Job) -> bool:
    """Whether an agent before 0.9.0 started the job, so that its supervisor takes no requests."""
    return _launch_lacks(folder, job, "takes_requests")


def needs_replaced_files(folder: Path, job: Job) -> bool:
    """Whether an agent before 0.12.0 started the job.

    For `job exec`, its supervisor would import files that the upgrade has removed.
    """
    return _launch_lacks(folder, job, "imports_at_start")


def _launch_lacks(folder: Path, job: Job, key: str) -> bool:
    try:
        return not json.loads((folder / launch_file(job.epoch)).read_bytes()).get(key)
    except (OSError, *PARSE_ERRORS):
        return False


def write_time_limit(folder: Path, job: Job, spec: JobSpec) -> None:
    """Give a running job's supervisor the limit of this spec. Raises `OSError`."""
    document = {"run": [job.epoch, job.attempt], "after_seconds": _stop_after_seconds(job, spec)}
    folder.mkdir(exist_ok=True)
    try:
        replace_file(folder / TIME_LIMIT_FILE, json.dumps(document).encode())
    except CredentialsError as error:
        raise OSError(str(error)) from None


@lru_cache(maxsize=8)
def agent_of(folder: Path) -> str:
    """Derive an id from the jobs directory, to distinguish agents on one host."""
    return hashlib.sha256(os.fsencode(folder.resolve())).hexdigest()[:8]


def _environment(
    job: Job, spec: JobSpec, allocated: Mapping[str, str], home: str, workdir: str, agent: str
) -> dict[str, str]:
    """Build the job's environment; nothing is inherited from the agent."""
    return {
        "PATH": PATH,
        "HOME": home,
        "USER": job.owner.user or str(job.owner.uid),
        "LOGNAME": job.owner.user or str(job.owner.uid),
        "PWD": workdir,
        **({} if spec.is_interactive else _OUTPUT_VARIABLES),
        **with_real_names(dict(spec.environment)),
        **allocated,
        "ESNODE_JOB_ID": job.id,
        "ESNODE_JOB_NAME": spec.name,
        "ESNODE_JOB_EPOCH": str(job.epoch),
        "ESNODE_JOB_ATTEMPT": str(job.history.attempts),
        "ESNODE_JOB_AGENT": agent,
        **({"ESNODE_JOB_CPUS": str(spec.cpu_count)} if spec.cpu_count else {}),
    }


def read_state(folder: Path) -> SupervisorState | None:
    """Read the supervisor's state; None if there is none. Raises `StateUnreadable`."""
    path = folder / STATE_FILE
    try:
        document = json.loads(path.read_bytes())
        _check_schema(path, document["schema"])
        return _state_of(document)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StateUnreadable(f"{path}: {error.strerror}") from None
    except PARSE_ERRORS:
        raise StateUnreadable(f"{path}: is corrupt or not a job state file; move it away") from None


def _check_schema(path: Path, schema: object) -> None:
    if schema == STATE_SCHEMA:
        return
    if str(schema).startswith(STATE_SCHEMA.partition("/")[0] + "/"):
        raise StateUnreadable(
            f"{path}: has schema {schema} from a later version; upgrade the agent"
        )
    raise StateUnreadable(
        f"{path}: has schema {schema!r} and is not a job state file; move it away"
    )


def _state_of(document: dict[str, Any]) -> SupervisorState:
    supervisor = document["supervisor"]
    main = document["main"]
    boot_id = str(supervisor["boot_id"])
    end = document["exit"] or {}
    return SupervisorState(
        epoch=int(document["epoch"]),
        attempt=document.get("attempt"),
        phase=str(document["phase"]),
        supervisor=_process(supervisor, boot_id),
        main=None if main is None else _process(main, boot_id),
        restarts=int(document["restarts"]),
        exit_code=end.get("code"),
        exit_signal=end.get("signal"),
        exit_reason=str(end.get("reason", "")),
        start_error=str(end.get("start_error", "")),
        is_time_up=bool(document.get("is_time_up")),
        output_bytes=document.get("output_bytes_total"),
        output_lost_bytes=document.get("output_lost_bytes_total"),
        is_proved_empty=bool(document["is_proved_empty"]),
        error=str(document.get("trouble", "")),
        ended_unix_seconds=float(document.get("ended_at") or 0) or None,
        started_unix_seconds=_seconds(document.get("started_at")),
        started_monotonic_seconds=_seconds(document.get("started_monotonic_seconds")),
        written_monotonic_seconds=_seconds(document.get("written_monotonic_seconds")),
        written_unix_seconds=_seconds(document.get("written_at")),
        has_oom_kill=document.get("has_oom_kill"),
        is_settling=document.get("is_settling") is True,
        abandoned=str(document.get("abandoned", "")),
        edit_note=str(document.get("edit_note", "")),
    )


def _seconds(value: Any) -> float | None:
    return float(value) if value is not None and math.isfinite(value) else None


def _process(document: dict[str, Any], boot_id: str) -> ProcessIdentity:
    return ProcessIdentity(
        pid=int(document["pid"]), start_ticks=int(document["start_ticks"]), boot_id=boot_id
    )
