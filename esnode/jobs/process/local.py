"""Runs jobs as local processes, each under its own supervisor. All calls block.

State lives in the job directory, cgroups and the process table, so it survives agent restarts.

An *attempt* is one start of a job, and the *epoch* increases whenever the job changes its node. The
*supervisor* is a small process that outlives the agent: it reads the attempt's *launch file*, runs
the command, and records the exit in its *state file*.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from cluster.base.files import CredentialsError, replace_file
from cluster.base.reserve import reserve_of
from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.base.oom import count_oom_kills
from esnode.jobs import supervisor
from esnode.jobs.hook.esnode_hook import bash_startup
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.own_port import PORT_VARIABLE
from esnode.jobs.model.records import Result
from esnode.jobs.process import cgroups, launch, processes
from esnode.jobs.process.adapters import (
    AdapterFailed,
    AttemptStatus,
    JobAllocation,
    StartRefused,
)
from esnode.jobs.process.containers.arguments import container_name
from esnode.jobs.process.containers.container import RECORD_FILE, Container
from esnode.jobs.process.containers.wrappers import renew_wrappers, wrap_container_programs
from esnode.jobs.process.device_denial import deny_gpus
from esnode.jobs.process.inheritance import inherit
from esnode.jobs.process.leftovers import (
    JobEpochs,
    LeftoverProcesses,
    group_of,
    is_locked,
    read_state,
)
from esnode.jobs.process.multiplexers import create_socket_directory, remove_socket_directory
from esnode.jobs.process.output import mark_epoch, output_size
from esnode.jobs.process.ports import JobPorts
from esnode.jobs.process.resume_arguments import added_arguments
from esnode.jobs.process.signal_handlers import flatten, process_tree
from esnode.jobs.process.user_access import home_of
from esnode.jobs.supervisor.state_file import STATE_FILE

if TYPE_CHECKING:
    from esnode.jobs.process.checkpointing import Checkpointer

log = structlog.get_logger("esnode.jobs")

SUPERVISOR = Path(supervisor.__file__).with_name("main.py")
START_SECONDS = 10.0
"""How long to wait for the supervisor to start; a slower one is polled later."""
_NAMES = ("ESNODE_JOB_ID", "ESNODE_JOB_EPOCH", "ESNODE_JOB_AGENT")
"""Variables that identify a supervisor outside any job cgroup."""
POLL_SECONDS = 0.01
LEAVE_SECONDS = 2.0
"""Time for the previous supervisor to exit after it has persisted its state."""
STATE_BYTES = 4096
"""Disk space needed for the supervisor's state: one typical block."""

_START_ROOM = (64 * 1024, 10)
"""The bytes and inodes for a job's directory. An instrumented job also gets a copy of the hook."""
_INSTRUMENTED_START_ROOM = (1024 * 1024, 100)
_RESERVE_KEPT_RATIO = 0.25
"""Starts leave this part of the disk reserve to the agent's records."""

_DEVICE_FOLDER = Path("/dev")
_FOLDER_MODE = 0o711
"""Lets the job's user reach their files by name."""


class LocalProcesses:
    """The `Adapter` for local processes.

    `start` creates the job's directory and cgroups, writes the launch file and runs the supervisor.
    `look` reads the supervisor's state file. The rest is delegated: checkpoints to a `Checkpointer`
    for each attempt, containers to `Container`, and killing and the proof of an exit to
    `LeftoverProcesses`.
    """

    def __init__(
        self, folder: Path, groups: cgroups.Cgroups | None = None, *, root: Path = cgroups.ROOT
    ) -> None:
        """`folder` is the jobs directory. Without `groups`, `prepare` detects those at `root`."""
        self._folder = folder
        self._cgroup_root = root
        self._containers: dict[str, Container] = {}
        self._ports = JobPorts()
        self._launched_ports: dict[JobId, int | None] = {}
        self._use(groups or cgroups.Cgroups(kind="none", reason="cgroups not probed yet"))
        self._has_fixed_groups = groups is not None
        self._checkpointers: dict[tuple[JobId, int, float | None], Checkpointer] = {}

    def _use(self, groups: cgroups.Cgroups) -> None:
        self.groups = groups
        self._leftovers = LeftoverProcesses(self._folder, groups)

    def prepare(self) -> None:
        """Renew the wrappers of running jobs, detect cgroups and create the parent cgroups."""
        self._renew_wrappers()
        if not self._has_fixed_groups:
            self._use(cgroups.probe(self._cgroup_root))

    def _renew_wrappers(self) -> None:
        for lock in self._folder.glob(f"*/{launch.LOCK}"):
            try:
                if is_locked(lock):
                    renew_wrappers(lock.parent)
            except (OSError, ValueError) as error:  # one job's files must not affect the others
                log.warning("job_wrappers_not_renewed", job=lock.parent.name, error=str(error))

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        """Start a job that has no running processes.

        Raises:
            StartRefused: permanent failure.
            AdapterFailed: temporary failure; nothing was started.
        """
        folder = self._folder / job.id
        deadline = monotonic_seconds() + LEAVE_SECONDS
        while (remaining := self.why_not_dead(job)) and monotonic_seconds() < deadline:
            time.sleep(POLL_SECONDS)
        if remaining:
            raise AdapterFailed(f"a previous attempt still runs: {remaining}")
        self._launched_ports.pop(job.id, None)
        _prepare_reserve(folder, job)
        try:
            self._prepare(folder, job)
            spec = job.spec
            assert spec is not None
            self._leftovers.clean(_runs(job))  # an earlier attempt's cgroup denies other GPUs
            paths = self.groups.make(
                group_of(job.id, job.epoch, self._folder),
                memory_bytes=spec.memory_bytes,
                cpu_count=spec.cpu_count,
            )
            command = container_command(spec.command)  # a container runs outside these cgroups
            is_confined = not command and deny_gpus(paths, given.other_gpu_minors, _DEVICE_FOLDER)
            document = launch.launch_document(
                job,
                given,
                folder,
                home_of(job.owner),
                (self.groups.kind, paths),
                hides_other_gpus=is_confined,
                inherited=inherit(job, folder / launch.WORK),
                ports=self._ports.assign(job.id),
                sockets=None if command else create_socket_directory(folder, job.owner),
            )
            if command:
                name = container_name(command, job)
                self._containers[job.id] = Container.prepare(folder, document, command.client, name)
            else:
                variables = document["environment"]
                variables["PATH"] = wrap_container_programs(folder, variables, document["gpus"])
            path = folder / launch.launch_file(job.epoch)
            replace_file(path, json.dumps(document).encode())
        except CredentialsError as unusable:
            raise AdapterFailed(str(unusable)) from None
        except OSError as error:
            raise AdapterFailed(f"{error.filename or folder}: {error.strerror}") from None
        if not self._run_supervisor(path, document["environment"]) and self._left_no_trace(job):
            raise AdapterFailed(f"the job's supervisor did not start within {START_SECONDS:g} s")
        return self._wait_until_started(job)

    def _left_no_trace(self, job: Job) -> bool:
        """Return whether a timed-out launch left no state and no processes."""
        is_state_there = (self._folder / job.id / STATE_FILE).exists()
        return not is_state_there and not self.why_not_dead(job)

    def _prepare(self, folder: Path, job: Job) -> None:
        uid = job.owner.uid
        gid = job.owner.gid
        work = folder / launch.WORK
        folder.mkdir(exist_ok=True)
        folder.chmod(_FOLDER_MODE)  # whatever the agent's umask is
        work.mkdir(mode=0o700, exist_ok=True)
        if os.geteuid() == 0:
            os.chown(work, uid, gid, follow_symlinks=False)
        if job.spec is not None and job.spec.is_instrumented:
            launch.training_hook(job, folder).install()
        if job.spec is not None and job.spec.checkpoint == "app":
            stop_signal = signal.Signals[f"SIG{job.spec.stop_signal}"]
            bash_startup.write_startup_file(folder, stop_signal, dict(job.spec.environment))
        (folder / STATE_FILE).unlink(missing_ok=True)
        (folder / launch.STOP_REQUEST).unlink(missing_ok=True)
        mark_epoch(folder, job.epoch)
        replace_file(folder / launch.FENCE, f"{job.epoch}\n".encode())

    def _run_supervisor(self, path: Path, environment: Mapping[str, str]) -> bool:
        """Launch the supervisor; False on timeout, in which case it may still have started."""
        command = [sys.executable, "-I", "-S", str(SUPERVISOR), str(path)]
        try:
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                cwd="/",
                # These identify the supervisor, and its child before exec.
                env={name: environment[name] for name in _NAMES},
                timeout=START_SECONDS,
                start_new_session=True,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return False
        except OSError as error:
            raise AdapterFailed(f"{sys.executable}: {error.strerror}") from None
        if done.returncode:
            line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise AdapterFailed(line or f"the job's supervisor exited with code {done.returncode}")
        return True

    def _wait_until_started(self, job: Job) -> AttemptStatus:
        deadline = monotonic_seconds() + START_SECONDS
        while True:
            status = self.look(job)
            if status.refusal and status.is_ended:
                raise StartRefused(status.refusal)
            if status.is_running or status.is_ended or monotonic_seconds() > deadline:
                return status
            time.sleep(POLL_SECONDS)

    def look(self, job: Job) -> AttemptStatus:
        """Return the job's current status. A container that outlives its client is killed."""
        status = self._look_at_processes(job)
        if status.is_ended or status.is_settling:
            if reason := self._why_container_remains(job.id):
                return replace(status, is_ended=False, is_settling=False, error=reason)
            return status
        if status.is_running and (container := self._container(job.id)):
            pids = (*status.pids, *(process.pid for process in flatten(container.tree())))
            return replace(status, pids=tuple(dict.fromkeys(pids)))
        return status

    def _container(self, job: str) -> Container | None:
        """Return the job's container until its end is confirmed."""
        if job not in self._containers:
            with contextlib.suppress(AdapterFailed):  # reported when the job ends
                if container := Container.load(self._folder / job):
                    self._containers[job] = container
        return self._containers.get(job)

    def _why_container_remains(self, job: str) -> str:
        """Call only once the client has exited, which could otherwise still start a container."""
        try:
            container = self._container(job) or Container.load(self._folder / job)
        except AdapterFailed as unreadable:
            return str(unreadable)
        reason = "" if container is None else container.why_not_ended()
        if not reason:
            self._containers.pop(job, None)
        return reason

    def _look_at_processes(self, job: Job) -> AttemptStatus:
        """Return the state of the job's attempt, from its supervisor's files and its cgroups.

        The supervisor holds a file lock while it lives. If the files cannot be read, the job is
        assumed to run unless that lock was seen to be free.
        """
        folder = self._folder / job.id
        paths = self.groups.paths_of(group_of(job.id, job.epoch, self._folder))
        is_supervised = True
        try:
            is_supervised = is_locked(folder / launch.LOCK)
            state = launch.read_state(folder)
            pids = cgroups.pids_in(paths)
        except (launch.StateUnreadable, OSError) as unreadable:
            return AttemptStatus(
                is_supervised=is_supervised,
                is_running=is_supervised,
                is_ended=False,
                error=str(unreadable),
            )
        use = cgroups.use_of(paths)

        # The supervisor has not written any state for this attempt.
        if state is None or not _is_of_attempt(state, job):
            return AttemptStatus(
                is_supervised=is_supervised,
                is_running=False,
                is_ended=False,
                may_have_run=is_supervised or launch.was_launched(folder, job),
            )
        main = state.main

        # Without cgroups, find the job's processes through their ancestry.
        if not paths and is_supervised and state.phase != "ended":
            pids = tuple(process.pid for process in flatten(process_tree(state.supervisor.pid)))
        saves = job.spec is not None and job.spec.checkpoint == "app"
        checkpointer = self._checkpointer(job) if saves else None
        has_resume_arguments = job.spec is not None and bool(job.spec.resume_arguments)
        outcome = None
        if checkpointer is not None and state.phase == "ended":
            checkpointer.refresh(state)
            outcome = checkpointer.outcome(state)
        is_over = state.phase == "ended" or not is_supervised
        has_unfinished_training = has_killed_training = False
        if is_over and saves and job.spec is not None and job.spec.is_instrumented:
            hook = launch.training_hook(job, folder)
            hook.put_back_state()
            has_unfinished_training = hook.has_unfinished_training()
            restarted_unix_seconds = state.started_unix_seconds if state.restarts else None
            has_killed_training = hook.has_killed_training(restarted_unix_seconds or 0.0)
        exited_unix_seconds = _last_seen_unix_seconds(folder, state) if is_over else None
        return AttemptStatus(
            is_supervised=is_supervised,
            is_running=is_supervised and state.phase in ("running", "stopping"),
            is_ended=state.phase == "ended" and state.is_proved_empty,
            is_settling=state.is_settling and state.phase != "ended",
            supervisor_pid=state.supervisor.pid if is_supervised else None,
            main_pid=None if main is None else main.pid,
            pids=pids,
            port=self._port_of(job),
            restarts=state.restarts,
            exit_code=state.exit_code,
            exit_signal=state.exit_signal,
            end=state.exit_reason if state.phase == "ended" else "",
            start_error=state.start_error,
            is_time_up=state.is_time_up,
            is_out_of_memory=state.phase == "ended" and _has_oom_kill(state, paths),
            may_survive_oom_kill=state.has_oom_kill is None,
            abandoned=state.abandoned,
            edit_note=state.edit_note,
            cpu_seconds=use.cpu_seconds,
            memory_bytes=use.memory_bytes,
            output_bytes=max(state.output_bytes or 0, output_size(folder)),
            output_lost_bytes=state.output_lost_bytes,
            error=state.error or _why_exit_not_persisted(folder, state),
            checkpoint=outcome,
            training=None if checkpointer is None else checkpointer.training,
            saves_on_request=checkpointer is not None and checkpointer.saves_on_request,
            save_failure="" if checkpointer is None else checkpointer.failure,
            holds_shells=checkpointer is not None and checkpointer.holds_shells,
            has_unfinished_training=has_unfinished_training,
            has_killed_training=has_killed_training,
            run_seconds=_run_seconds(job, state, exited_unix_seconds),
            exited_unix_seconds=exited_unix_seconds,
            exited_monotonic_seconds=state.written_monotonic_seconds if is_over else None,
            added_arguments=added_arguments(folder) if has_resume_arguments else None,
            has_ever_saved=is_over and checkpointer is not None and checkpointer.has_saved(state),
        )

    def _port_of(self, job: Job) -> int | None:
        """Read an attempt's port from its launch file, which outlives the agent."""
        if job.id not in self._launched_ports:
            environment = launch.launched_environment(self._folder / job.id, job) or {}
            port = str(environment.get(PORT_VARIABLE, ""))
            self._launched_ports[job.id] = int(port) if port.isdecimal() else None
        return self._launched_ports[job.id]

    def groups_of(self, job: Job) -> tuple[Path, ...]:
        """Return the job's existing cgroups."""
        return self.groups.paths_of(group_of(job.id, job.epoch, self._folder))

    def group_parents(self) -> tuple[Path, ...]:
        """Return the parent directories of job cgroups."""
        return self.groups.parents

    def why_no_groups(self) -> str:
        """Return why cgroups are unavailable or limited; empty if fully supported."""
        return self.groups.reason

    def checkpoint(self, job: Job, *, keep_running: bool = False) -> None:
        """Request a checkpoint, unless a request is in flight."""
        self._checkpointer(job).request(self._state(job), keep_running=keep_running)

    def is_saved(self, job: Job) -> bool:
        """Return whether the requested save is over, or there is none to wait for."""
        return self._checkpointer(job).may_stop(self._state(job))

    def abandon_stop(self, job: Job) -> None:
        """Release the shells that wait for a stop. If the job has saved and exited, stop them."""
        if self._checkpointer(job).abandon_stop(self._state(job)):
            self.stop(job)

    def saved_at_unix_seconds(self, job: Job) -> float | None:
        """Return when this attempt last saved, and update what `look` says about saving.

        Unlike `look`, this reads the checkpoint directory of a running job, which may hang.
        """
        return self._checkpointer(job).refresh(self._state(job))

    def _checkpointer(self, job: Job) -> Checkpointer:
        from esnode.jobs.process.checkpointing import Checkpointer

        key = job.id, job.attempt, job.started_unix_seconds
        known = self._checkpointers.get(key)
        return known or self._checkpointers.setdefault(
            key, Checkpointer(job, self._folder / job.id, self._container(job.id))
        )

    def _state(self, job: Job) -> launch.SupervisorState | None:
        state = read_state(self._folder / job.id)
        return state if state is not None and _is_of_attempt(state, job) else None

    def stop(self, job: Job) -> None:
        """Request a graceful stop."""
        if self._state(job) is None:
            return
        folder = self._folder / job.id
        with contextlib.suppress(OSError):  # an exit just before the signal then counts as stopped
            (folder / launch.STOP_REQUEST).touch(mode=0o600)
        self._leftovers.signal_supervisor(_runs(job), signal.SIGTERM)
        assert job.spec is not None
        container = self._container(job.id)
        if container and not container.stop(signal.Signals[f"SIG{job.spec.stop_signal}"]):
            self.kill(job)
        elif container and job.spec.checkpoint == "app":
            self._checkpointer(job).stop_held_shells()

    def kill(self, job: Job) -> None:
        """Kill all of the job's processes."""
        if container := self._container(job.id):
            container.kill()
        self._leftovers.kill(_runs(job))

    def why_not_dead(self, job: Job) -> str:
        """Describe the job's remaining processes; empty once all are confirmed gone."""
        return self._leftovers.why_not_dead(_runs(job)) or self._why_container_remains(job.id)

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        """Kill job epochs that this node does not own; return a message for each."""
        lines = list(self._leftovers.sweep(owned))
        for record in self._folder.glob(f"*/{RECORD_FILE}"):
            job = JobId(record.parent.name)
            container = self._container(job)
            if container is not None and owned.get(job) != container.epoch:
                left = self._why_container_remains(job)
                line = f"killed the container of job {job}: not owned by this node"
                lines.append(line + (f"; but {left}" if left else ""))
        return tuple(lines)

    def clean(self, job: Job) -> None:
        """Release an ended attempt's resources, keeping its logs and working directory."""
        for key in list(self._checkpointers):
            if key[0] == job.id:
                self._checkpointers.pop(key, None)
        self._ports.release(job.id)
        self._launched_ports.pop(job.id, None)
        remove_socket_directory(self._folder / job.id, job.owner)
        self._leftovers.clean(_runs(job))
        spec = job.spec
        if job.result is Result.SUCCEEDED and spec and spec.is_instrumented:
            launch.training_hook(job, self._folder / job.id).remove_state()


def _prepare_reserve(folder: Path, job: Job) -> None:
    """Fill the reserve before the job can fill the disk. On a full disk, make room for the job."""
    if reserve := reserve_of(folder):
        reserve.refill()
        is_instrumented = job.spec is not None and job.spec.is_instrumented
        size_bytes, inodes_count = _INSTRUMENTED_START_ROOM if is_instrumented else _START_ROOM
        reserve.make_room(size_bytes, inodes_count, kept_ratio=_RESERVE_KEPT_RATIO)


def _has_oom_kill(state: launch.SupervisorState, paths: Sequence[Path]) -> bool:
    """A supervisor before 0.12.0 does not record it."""
    return count_oom_kills(paths) > 0 if state.has_oom_kill is None else state.has_oom_kill


def _why_exit_not_persisted(folder: Path, state: launch.SupervisorState) -> str:
    """Return an error if a full disk prevents the supervisor from recording the exit."""
    main = state.main
    try:
        if state.phase == "ended" or main is None or processes.is_alive(main.pid, main.start_ticks):
            return ""
        disk = os.statvfs(folder)
    except OSError:  # retried on the next poll
        return ""
    free_blocks = disk.f_bfree if os.geteuid() == 0 else disk.f_bavail
    is_full = free_blocks * disk.f_frsize < STATE_BYTES
    return f"cannot record the job's exit: the disk of {folder} is full" if is_full else ""


def _last_seen_unix_seconds(folder: Path, state: launch.SupervisorState) -> float:
    """Return when a supervisor that is gone last gave a sign of life; 0 if unknown."""
    if seconds := state.ended_unix_seconds or state.written_unix_seconds:
        return seconds
    try:
        return (folder / STATE_FILE).stat().st_mtime
    except OSError:
        return 0.0


def _run_seconds(
    job: Job, state: launch.SupervisorState, exited_unix_seconds: float | None
) -> float:
    """Return how long the attempt has been seen running."""
    started = state.started_monotonic_seconds
    written = state.written_monotonic_seconds
    if started is None or written is None:  # an older supervisor knows only the wall clock
        until = unix_seconds() if exited_unix_seconds is None else exited_unix_seconds
        return max(0.0, until - (job.started_unix_seconds or until))
    until = monotonic_seconds() if exited_unix_seconds is None else written
    return max(0.0, until - started)


def _runs(job: Job) -> JobEpochs:
    return JobEpochs(job=job.id, highest=job.epoch)


def _is_of_attempt(state: launch.SupervisorState, job: Job) -> bool:
    """Return whether the state belongs to the current attempt."""
    return state.epoch == job.epoch and state.attempt in (None, job.attempt)
