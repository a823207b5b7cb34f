"""A simulated GPU machine in memory, and the job processes on it. Both outlive the agent."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import count
from math import inf
from pathlib import Path

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.simulated.changes import INLET_DEFAULT_CELSIUS, apply_event
from esnode.drivers.simulated.clocks import Clocks, read_host_boot_id
from esnode.drivers.simulated.machine import (
    Created,
    Event,
    Gpu,
    Load,
    LoadSet,
    Machine,
    Rebooted,
)
from esnode.drivers.simulated.parts import PARTS, canonical_spec
from esnode.drivers.simulated.physics import advance
from esnode.drivers.simulated.store import Plan, StoreFailed
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import CheckpointOutcome
from esnode.jobs.process.adapters import AdapterFailed, AttemptStatus, JobAllocation
from simulations.power.defects import Defects

MODEL = PARTS["h100"]
CHECKPOINT_FOLDER = "ck"
_SAVE_SECONDS = 1.5
_HEARTBEAT_SECONDS = 30
"""A supervisor persists its job's run time this often."""
_EXITS_AFTER_SAVING = ("d",)
_EXITS_WITH_ZERO_ON_SIGTERM = ("a", "c", "once")
_PIDS = count(5_000_000)
"""Above the kernel's highest PID, so that no real process can be signalled."""


def label_of(job: Job) -> str:
    """Return a job's key in the expectations: its name, or for `true LABEL` that label."""
    return job.spec.command[1] if job.spec and len(job.spec.command) > 1 else job.name


@dataclass(slots=True, kw_only=True)
class Process:
    """One attempt of a job, as its supervisor records it."""

    name: str
    """The job's label."""
    epoch: int
    attempt: int
    gpus: tuple[str, ...]
    pid: int
    started_seconds: float
    command: str = ""
    shared_bytes: int = 0
    """The GPU memory that a shared job declares and uses; 0 for any other job."""
    checkpoint: Path | None = None
    """The file that the job saves on request, and resumes from."""
    saved_text: str = ""
    saved_seconds: float = -inf
    saving_until_seconds: float = inf
    end: str = ""
    """``exited``, ``stopped``, ``killed``, or ``lost`` with the machine's power."""
    exit_signal: int | None = None
    ended_seconds: float = inf
    ended_monotonic_seconds: float | None = None
    ended_unix_seconds: float | None = None
    """Set only by scenarios that need it. Without it, a job ends when its agent sees the exit."""
    is_about_to_finish: bool = False
    """It finishes its work just before the agent's signal arrives."""
    has_finished: bool = False
    has_failed: bool = False
    has_exited_on_request: bool = False

    def recorded_seconds(self, now_seconds: float) -> float:
        """Return the run time that the supervisor knows."""
        seconds = min(now_seconds, self.ended_seconds) - self.started_seconds
        return seconds - seconds % _HEARTBEAT_SECONDS if self.end == "lost" else seconds


class Hardware:
    """One server's GPUs and job processes: the ground truth that the checks read.

    Agents change it through `HardwareAccess`, and operations change it directly. The `on_*`
    callbacks tell the checks of each limit write and of each event of a process.
    """

    def __init__(self, name: str, gpus_count: int, now: Callable[[], float]) -> None:
        self.spec = f"h100x{gpus_count}"
        self.clocks = Clocks()
        self.now = now
        created = Created(
            spec=canonical_spec(self.spec),
            seed=name,
            host_boot_id=read_host_boot_id(),
            inlet_celsius=INLET_DEFAULT_CELSIUS,
        )
        self._machine = apply_event(None, created, self.clocks.now_seconds())
        self.processes: dict[JobId, Process] = {}
        self.defects = Defects()
        self.background_ratio = 0.0
        """The load of work that esnode does not run, on every GPU without a job."""
        self.site_watts: int | None = None
        """The limit that the site's boot script gives GPU 0."""
        self.on_write: Callable[[], None] = lambda: None
        self.on_start: Callable[[Process], None] = lambda process: None
        self.on_save: Callable[[Process], None] = lambda process: None
        self.on_stop: Callable[[Process], None] = lambda process: None
        self.on_end: Callable[[Process], None] = lambda process: None
        self._service_pids: dict[str, int] = {}
        """By GPU: a process that esnode did not start."""
        self._earlier_joules = 0.0

    @property
    def machine(self) -> Machine:
        """The present state."""
        self._machine = advance(self._machine, self.clocks.now_seconds())
        return self._machine

    @property
    def gpus(self) -> tuple[Gpu, ...]:
        """The present state of the GPUs."""
        return self.machine.gpus

    @property
    def joules(self) -> float:
        """The GPUs' energy over all boots."""
        return self._earlier_joules + sum(gpu.energy_joules for gpu in self.gpus)

    @property
    def running(self) -> list[Process]:
        """The processes that have not ended."""
        self.finish_saves()
        return [process for process in self.processes.values() if not process.end]

    def original_watts(self, gpu: Gpu) -> int:
        """Return the limit that a GPU would have without esnode."""
        return (gpu.index == 0 and self.site_watts) or MODEL.limit_default_watts

    def apply(self, event: Event) -> None:
        """Change the machine."""
        self._machine = apply_event(self._machine, event, self.clocks.now_seconds())

    def pull_last_gpu(self) -> Gpu:
        """Take a card out of a server that is off."""
        *others, last = self.gpus
        self._machine = replace(self._machine, gpus=tuple(others))
        return last

    def insert_gpu(self, gpu: Gpu) -> None:
        """Put a pulled card back."""
        gpus = (*self.gpus, gpu)
        self._machine = replace(self._machine, gpus=gpus)

    def update_loads(self) -> None:
        """Load each GPU with its job, or else with the background work."""
        running = self.running
        pids = {uuid: process.pid for process in running for uuid in process.gpus}
        pids = self._service_pids | pids
        for gpu in self.gpus:
            load = Load(ratio=self.background_ratio, memory_bytes=0)
            if gpu.uuid in pids:
                load = Load(ratio=1.0, owner_pid=pids[gpu.uuid])
            if sharers := tuple(
                (process.pid, process.shared_bytes)
                for process in running
                if process.shared_bytes and gpu.uuid in process.gpus
            ):
                load = Load(
                    ratio=1.0, memory_bytes=sum(used for _, used in sharers), sharers=sharers
                )
            self.apply(LoadSet(gpu=gpu.uuid, load=load))

    def end(self, process: Process, how: str) -> None:
        """End a process, unless it has ended."""
        if not process.end:
            process.end, process.ended_seconds = how, self.now()
            process.ended_monotonic_seconds = monotonic_seconds()
            self.on_end(process)
        self.update_loads()

    def finish(self, process: Process) -> None:
        """Let a process finish its work, and exit with 0."""
        process.has_finished = True
        self.end(process, "exited")

    def fail(self, process: Process) -> None:
        """Let a process exit with 1."""
        process.has_failed = True
        self.end(process, "exited")

    def terminate(self, process: Process, how: str) -> None:
        """Send SIGTERM to a running process, whose supervisor records the end as `how`."""
        process.exit_signal = None if process.name in _EXITS_WITH_ZERO_ON_SIGTERM else 15
        self.end(process, how)

    def terminate_jobs(self, *, includes_supervisors: bool) -> None:
        """Send SIGTERM to all jobs, as a shutdown does."""
        for process in self.running:
            self.terminate(process, "stopped" if includes_supervisors else "exited")

    def finish_saves(self) -> None:
        """Write the checkpoints that are due."""
        for process in self.processes.values():
            if process.end or not process.checkpoint or self.now() < process.saving_until_seconds:
                continue
            process.saving_until_seconds, process.saved_seconds = inf, self.now()
            process.saved_text = f"saved by {process.pid} at {self.now()}"
            process.checkpoint.write_text(process.saved_text)
            self.on_save(process)
            if process.name in _EXITS_AFTER_SAVING:
                process.has_exited_on_request = True
                self.end(process, "exited")

    def open_by_service(self, gpus: tuple[str, ...]) -> None:
        """Let a service use these GPUs, and no others."""
        self._service_pids = {uuid: next(_PIDS) for uuid in gpus}
        self.update_loads()

    def reset(self, *, counts_energy: bool = True) -> None:
        """Lose all work and all limits, then run the site's boot script."""
        if counts_energy:
            self._earlier_joules = self.joules
        self.background_ratio = 0.0
        for process in self.running:
            self.end(process, "lost")
        self.apply(Rebooted(host_boot_id=read_host_boot_id(), is_host_reboot=False))
        if self.site_watts:
            first, *others = self.gpus
            watts = self.site_watts
            first = replace(first, limit_requested_watts=watts, limit_in_force_watts=watts)
            self._machine = replace(self._machine, gpus=(first, *others))


class HardwareAccess:
    """One agent's access to a `Hardware`, in two roles.

    `read`, `create` and `change` stand in for the simulated driver's machine store. The other
    methods stand in for the job runtime, and act on `Process` records instead of real processes.
    """

    repairs = ()

    def __init__(self, hardware: Hardware) -> None:
        self._hardware = hardware
        self.clocks = hardware.clocks
        self.folder_of: Callable[[JobId], Path] | None = None
        self.is_killed = False
        """A killed agent still unwinds its tasks, which must have no effect."""

    def read(self) -> Machine:
        """Return the present state."""
        return self._hardware.machine

    read_now = read

    def create(self, spec: str, **_: object) -> Machine:
        """Return the machine, which exists already."""
        return self.read()

    def change(self, plan: Plan, *, cause: str) -> Machine:
        """Apply the planned events."""
        if self.is_killed:
            raise StoreFailed("the agent was killed")
        for event in plan(self.read()):
            self._hardware.apply(event)
        self._hardware.on_write()
        return self.read()

    def process_name(self, pid: int) -> str | None:
        """Name a shared job's process, because a GPU with hidden processes is not shared."""
        processes = self._hardware.processes.values()
        return next((one.name for one in processes if one.pid == pid and one.shared_bytes), None)

    def prepare(self) -> None:
        """Do nothing."""

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        """Start a process."""
        if self.is_killed or self.why_not_dead(job):
            raise AdapterFailed("a previous attempt still runs")
        process = Process(
            name=label_of(job),
            epoch=job.epoch,
            attempt=job.attempt,
            gpus=given.gpus,
            pid=next(_PIDS),
            command=" ".join(job.spec.command) if job.spec else "",
            shared_bytes=job.spec.gpu_memory_bytes if job.spec and job.shares_gpu else 0,
            started_seconds=self._hardware.now(),
        )
        if self.folder_of and job.spec and job.spec.checkpoint_path == CHECKPOINT_FOLDER:
            process.checkpoint = self.folder_of(job.id) / "work" / CHECKPOINT_FOLDER / "state"
            process.checkpoint.parent.mkdir(parents=True, exist_ok=True)
        self._hardware.on_start(process)
        self._hardware.processes[job.id] = process
        self._hardware.update_loads()
        return self.look(job)

    def look(self, job: Job) -> AttemptStatus:
        """Return what the job's supervisor has recorded."""
        self._hardware.finish_saves()
        process = self._hardware.processes.get(job.id)
        if process is None or (process.epoch, process.attempt) != (job.epoch, job.attempt):
            return AttemptStatus(
                is_supervised=False, is_running=False, is_ended=False, may_have_run=False
            )
        end = "" if process.end == "lost" else process.end
        outcome = CheckpointOutcome(caused_exit=process.has_exited_on_request, is_saved=True)
        return AttemptStatus(
            is_supervised=not process.end,
            is_running=not process.end,
            is_ended=bool(end),
            main_pid=process.pid,
            pids=() if process.end else (process.pid,),
            exit_code=int(process.has_failed) if end and process.exit_signal is None else None,
            exit_signal=process.exit_signal,
            end=end,
            checkpoint=outcome if end and process.saved_text else None,
            run_seconds=process.recorded_seconds(self._hardware.now()),
            exited_unix_seconds=process.ended_unix_seconds,
            exited_monotonic_seconds=process.ended_monotonic_seconds,
        )

    def _reachable(self, job_id: JobId) -> Process | None:
        """Return the job's process, if a signal of this agent would reach it."""
        self._hardware.finish_saves()
        process = self._hardware.processes.get(job_id)
        return None if self.is_killed or process is None or process.end else process

    def _kill(self, job_id: JobId) -> None:
        if process := self._reachable(job_id):
            process.exit_signal = 9
            self._hardware.end(process, "killed")

    def stop(self, job: Job) -> None:
        """Stop the job, which obeys at once."""
        process = self._reachable(job.id)
        if process and process.is_about_to_finish:
            self._hardware.finish(process)
        elif process:
            self._hardware.on_stop(process)
            self._hardware.terminate(process, "stopped")

    def kill(self, job: Job) -> None:
        """Kill the job."""
        self._kill(job.id)

    def why_not_dead(self, job: Job) -> str:
        """Name the job's process, if it runs."""
        process = self._hardware.processes.get(job.id)
        return "" if process is None or process.end else f"pid {process.pid}"

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        """Kill the processes of epochs that the node does not own."""
        stale = [
            job_id
            for job_id, process in self._hardware.processes.items()
            if not process.end and owned.get(job_id) != process.epoch
        ]
        for job_id in stale:
            self._kill(job_id)
        return tuple(f"killed {job_id}" for job_id in stale)

    def groups_of(self, job: Job) -> tuple[Path, ...]:
        """Return no cgroups."""
        return ()

    def group_parents(self) -> tuple[Path, ...]:
        """Return no cgroups."""
        return ()

    def why_no_groups(self) -> str:
        """Return why there are no cgroups."""
        return "jobs are simulated"

    def checkpoint(self, job: Job, *, keep_running: bool = False) -> None:
        """Let a checkpointing job begin to save, unless it is saving."""
        process = self._reachable(job.id)
        if process and process.checkpoint and process.saving_until_seconds == inf:
            process.saving_until_seconds = self._hardware.now() + _SAVE_SECONDS

    def is_saved(self, job: Job) -> bool:
        """Return whether no save is in progress."""
        process = self._reachable(job.id)
        return process is None or process.saving_until_seconds == inf

    def abandon_stop(self, job: Job) -> None:
        """Do nothing, because a simulated job has no shell."""

    def saved_at_unix_seconds(self, job: Job) -> float | None:
        """Return None."""
        return None

    def clean(self, job: Job) -> None:
        """Do nothing."""
