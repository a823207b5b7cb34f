"""The supervisor's event loop: start, restart, stop and record one job.

The *supervisor* is a small process that runs one start (*attempt*) of a job, and outlives the
agent. `launch` is the file in which the agent describes the attempt. A job's *epoch* increases
whenever the job changes its node.

The job's directory is the working directory. Its `fence` file holds the highest epoch that has
started there; a supervisor of a lower epoch is *fenced*, and kills its job.

Invariant: an attempt ends only when no process remains, and the exit is persisted before the
supervisor exits.
"""

import os
import select
import signal

from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.base.oom import OOM_WARNING, count_oom_kills
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_roles import ProcessRoles, is_log_filter
from esnode.jobs.hook.esnode_hook.process_tree import ProcessSet, descendants, start_ticks
from esnode.jobs.hook.esnode_hook.stop_order import StopOrder, order_in_job
from esnode.jobs.hook.esnode_hook.stop_sequence import POLL_SECONDS, StopSequence
from esnode.jobs.supervisor import requests
from esnode.jobs.supervisor.abandoned import describe_abandoned, process_name
from esnode.jobs.supervisor.attempt import (
    STEPS_WITH_PROCESSES,
    Attempt,
    Command,
    Effect,
    Event,
    Reason,
    Step,
    advance,
)
from esnode.jobs.supervisor.container_memory import ContainerMemory
from esnode.jobs.supervisor.interactive import InteractiveTerminal
from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.output import RotatingLog
from esnode.jobs.supervisor.processes import (
    Cgroup,
    all_pids,
    kill_everyone,
    kill_orphaned_fork_servers,
    signal_each,
    tagged_processes,
)
from esnode.jobs.supervisor.session import run_session
from esnode.jobs.supervisor.spawn import exec_job
from esnode.jobs.supervisor.state_file import (
    STATE_SCHEMA,
    ExitRecord,
    StateDocument,
    allocate_exit_file,
    write_state,
)
from esnode.jobs.supervisor.system_state import is_system_stopping
from esnode.jobs.supervisor.terminal import open_output

FENCE_SECONDS = 2.0
RETRY_SECONDS = 1.0
KILL_AGAIN_SECONDS = 0.5
_HELPERS_GRACE_RATIO = 0.5
"""The part of the grace period for which a program's descendants and launchers await its exit."""
_LINGER_SECONDS = 0.25
"""After the command's own exit, processes that are ending anyway get this long to do so."""
KEEP_OUTPUT_SECONDS = 10.0
"""Maximum age of the persisted output byte count."""
_HEARTBEAT_SECONDS = 30.0
"""Maximum age of the persisted run time, which is all that remains after a power loss."""
_SETTLE_SECONDS = 2.0
"""How long to wait after an exit, in case a shutdown caused it.

A shutdown signals processes in any order, so the job can exit before the supervisor gets its own
SIGTERM. Such an exit must count as an interruption, not as the job's result.
"""
_SETTLE_RATIO = 0.25
"""The wait is at most this fraction of the run time, unless a shutdown would requeue the job."""
_SHUTDOWN_CODES = (-signal.SIGTERM, -signal.SIGHUP, 128 + signal.SIGTERM, 128 + signal.SIGHUP)
READ_BYTES = 65536
LAST_READS_MAX = 64
"""Exceeds pipe capacity; bounds the final read if an outside process keeps writing."""
_NOT_LOGGED = b"esnode: the output of an interactive job goes to its terminal, and is not logged\n"


def read_fence() -> int:
    """Return the job's highest known epoch; 0 if the fence file is unreadable."""
    try:
        with open("fence", encoding="ascii") as file:
            return int(file.read().strip() or 0)
    except OSError, ValueError:
        return 0  # a temporarily missing directory must not fence the job


class JobSupervisor:
    """Supervises one job, in a single thread.

    `run` waits for signals, output and timers, and reports each as an event to `handle`. The state
    machine in `attempt` decides, and the methods in `_effects` carry its decisions out. Each `*_at`
    attribute is a timer on the monotonic clock. `state` is the content of the state file.
    """

    def __init__(self, launch: Launch) -> None:
        self.launch = launch
        # These two are too large for every supervisor, so only the jobs that need them load them.
        if launch.get("resume"):
            from esnode.jobs.supervisor import resume  # noqa: F401  # for `exec_job`
        self._edit_watch = None
        if launch.get("files"):
            from esnode.jobs.supervisor import edit_watch, submitted_files  # likewise

            self._edit_watch = edit_watch.EditWatch(launch)
            if launch["restart"]["policy"] != "never":
                submitted_files.import_late_modules()
        self.epoch = int(launch["epoch"])
        self.attempt = Attempt()
        self.output = RotatingLog(launch)
        self.cgroup = Cgroup(launch)
        self.environments = EnvironmentReader()
        self.main_pid = 0
        self.exit_code: int | None = None
        """Of the main process, negative for a signal; None unless it has exited."""
        self.pipe = -1
        """The job's stdout and stderr."""
        self._terminal: InteractiveTerminal | None = None
        """Takes the place of `pipe` in an interactive job."""
        self.exec_error_fd = -1
        """Pipe that closes on a successful exec, or carries the start error."""
        self.stop_signal = signal.Signals["SIG" + launch["stop"]["signal"]]
        self.grace_seconds = float(launch["stop"]["grace_seconds"])
        self.restart = launch["restart"]
        self.start_error = ""
        self.step_due_at: float | None = None
        """The timer of the attempt's present step."""
        self._sequence: StopSequence | None = None
        self._release_helpers_at: float | None = None
        self.time_up_at: float | None = None
        """When to stop the job for its time limit, if the agent has not done so."""
        self._launched_at = monotonic_seconds()
        self._stop_after_seconds: float | None = launch["stop"].get("after_seconds")
        if self._stop_after_seconds is not None:
            self.time_up_at = self._launched_at + float(self._stop_after_seconds)
        self._session_pids: set[int] = set()
        self._abandoned: dict[int, str] = {}
        """The name of each process that was stopped because the command had exited."""
        self._earlier_oom_kills = 0
        """Before the last start of the command. A restart repeats the killed process's work."""
        self._container_memory: ContainerMemory | None = None
        self._wake_fd = -1
        self.began = 0.0
        """When the main process last started."""
        self._starts_count = 0
        self.failures = 0
        """The consecutive restarts that count towards the limit and the backoff."""
        self.fence_at = 0.0
        """When to read the fence file next."""
        self.persist_at: float | None = None
        """When to retry a failed state write."""
        self.kept_at = 0.0
        """When the state was last written."""
        self.state: StateDocument = {
            "schema": STATE_SCHEMA,
            "job": launch["job"],
            "epoch": self.epoch,
            "attempt": launch["attempt"],
            "phase": "starting",
            "supervisor": {"pid": 0, "start_ticks": 0, "boot_id": ""},
            "main": None,
            "started_at": None,
            "started_monotonic_seconds": monotonic_seconds(),
            "ended_at": None,
            "restarts": 0,
            "exit": None,
            "output_bytes_total": 0,
            "output_lost_bytes_total": 0,
            "is_proved_empty": False,
            "trouble": "",
            "has_oom_kill": False,
            "abandoned": "",
        }
        self._effects = {
            Effect.PERSIST: self.persist,
            Effect.START_COMMAND: self._start_command,
            Effect.LINGER: lambda: self._set_timer(_LINGER_SECONDS),
            Effect.SEND_STOP_SIGNAL: self._send_stop_signal,
            Effect.KILL: self.kill,
            Effect.SETTLE: self._settle,
            Effect.SETTLE_NOW: lambda: self._set_timer(0.0),
            Effect.BACK_OFF: self._back_off,
            Effect.RECORD_END: self._record_end,
        }

    def handle(self, event: Event) -> None:
        """Let the state machine decide, and carry out its decision."""
        self.attempt, effects = advance(self.attempt, event)
        for effect in effects:
            self._effects[effect]()

    def _set_timer(self, seconds: float) -> None:
        self.step_due_at = monotonic_seconds() + seconds

    def run(self) -> None:
        """Start the job and supervise it until its exit is persisted."""
        own = os.getpid()
        self.state["supervisor"] = {
            "pid": own,
            "start_ticks": start_ticks(own),
            "boot_id": self.launch["boot_id"],
        }
        self._wake_fd, wake_write = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
        for signal_number in (signal.SIGTERM, signal.SIGQUIT, signal.SIGUSR1, signal.SIGCHLD):
            signal.signal(signal_number, lambda *_: None)
        for ignored in (signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
            signal.signal(ignored, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        allocate_exit_file()
        if self.launch.get("interactive"):
            self._open_terminal()
        else:
            self.handle(Event.START)
        while not (self.attempt.step is Step.ENDED and self.persist_at is None):
            streams = [fd for fd in (self._wake_fd, self.exec_error_fd, self.pipe) if fd >= 0]
            writers = []
            if self._terminal:
                streams += self._terminal.readers(is_stopping=bool(self.attempt.reason))
                writers = self._terminal.writers()
            ready, _, _ = select.select(streams, writers, [], self.wait_seconds())
            self._handle_signals()
            if self._terminal:
                self._serve_terminal(self._terminal, ready)
            if self.exec_error_fd in ready:
                self._read_exec_result()
            if self.pipe in ready:
                self.read_output()
            self.reap()
            self.run_due_timers()

    def _open_terminal(self) -> None:
        """Wait for the client of an interactive job, without which the command never starts."""
        try:
            self._terminal = InteractiveTerminal(self.launch)
        except OSError as error:
            self.start_error = f"opening a terminal: {error.strerror}"
            self.handle(Event.START_FAILED)
            return
        self.output.write(_NOT_LOGGED)
        self.handle(Event.TERMINAL_OPENED)

    def _serve_terminal(self, terminal: InteractiveTerminal, ready: list[int]) -> None:
        terminal.serve(ready)
        if terminal.is_abandoned and not self.attempt.reason:
            self.handle(Event.STOP)
        elif self.attempt.step is Step.AWAITING_CLIENT and terminal.environment is not None:
            self.launch["environment"] = terminal.environment | self.launch["environment"]
            self.handle(Event.START)

    def wait_seconds(self) -> float:
        """Return the time until the next timer."""
        due = [self.fence_at, self.step_due_at, self.persist_at, self.time_up_at]
        seconds = max(0.0, min(at for at in due if at is not None) - monotonic_seconds())
        is_polling = self._sequence is not None and self._sequence.is_pending
        return min(seconds, POLL_SECONDS) if is_polling else seconds

    def _handle_signals(self) -> None:
        """Handle the signals that have arrived."""
        try:
            numbers = os.read(self._wake_fd, 4096)
        except BlockingIOError:
            return
        for number in numbers:
            self.handle_signal(number)

    def handle_signal(self, number: int) -> None:
        """Handle a signal sent to the supervisor."""
        if number == signal.SIGTERM:
            self.handle(Event.AGENT_STOP if os.path.exists("stop-request") else Event.STOP)
        elif number == signal.SIGQUIT:
            self.handle(Event.KILL)
        elif number == signal.SIGUSR1:
            self.fence_at = 0.0

    def run_due_timers(self) -> None:
        """Run the timers that are due."""
        now = monotonic_seconds()

        # A higher epoch in the fence file means that a newer run of the job has taken over. This
        # timer also persists the state periodically.
        if now >= self.fence_at:
            self.fence_at = now + FENCE_SECONDS
            if read_fence() > self.epoch:
                self.handle(Event.FENCE)
            kill_orphaned_fork_servers(self.main_pid)
            has_output = self.state["output_bytes_total"] != self.output.written_total
            if now - self.kept_at >= (KEEP_OUTPUT_SECONDS if has_output else _HEARTBEAT_SECONDS):
                self.persist()
            self._follow_time_limit()
            self._start_sessions()
        elif self.time_up_at is not None and now >= self.time_up_at:
            self._follow_time_limit()  # it may have been extended a moment ago
        if self.time_up_at is not None and now >= self.time_up_at:
            self.time_up_at = None
            self.handle(Event.TIME_UP)
        self._continue_stop(now)
        if self.step_due_at is not None and now >= self.step_due_at:
            self._finish_step()
        if self.persist_at is not None and now >= self.persist_at:
            self.persist()

    def _finish_step(self) -> None:
        """Report the step's timer, after a last look for events that would change the outcome."""
        step = self.attempt.step
        if step is Step.BACKING_OFF and read_fence() > self.epoch:
            self.handle(Event.FENCE)
        if step in (Step.SETTLING, Step.BACKING_OFF):
            if is_system_stopping():
                self.handle(Event.STOP)
            self._handle_signals()
        self.step_due_at = None
        self.handle(Event.TIMER)

    def _follow_time_limit(self) -> None:
        seconds = requests.stop_after_seconds(self.launch)
        if seconds != self._stop_after_seconds:
            self._stop_after_seconds = seconds
            self.time_up_at = None if seconds is None else self._launched_at + seconds

    def _start_sessions(self) -> None:
        """Fork a process for each `job exec`, so that no session can block or crash this loop."""
        while self.attempt.step is Step.RUNNING and len(self._session_pids) < requests.SESSIONS_MAX:
            try:
                if (request := requests.take_session()) is None:
                    return
                self._session_pids.add(_fork_session(self.launch, self.cgroup, *request))
            except OSError:  # the client reports a session that does not open
                return

    def _start_command(self) -> None:
        """Start the job's main process."""
        self._abandoned = {}
        self._earlier_oom_kills = count_oom_kills(self.cgroup.paths)
        self.state.update({"has_oom_kill": False, "abandoned": ""})
        if self.launch["stop"].get("is_signalled_by_agent"):  # the command runs a container
            self._container_memory = ContainerMemory(self.launch["job"])
        try:
            pid = self.fork()
        except OSError as error:
            self.start_error = str(error.strerror)
            self.handle(Event.START_FAILED)
            return
        if resume := self.launch.get("resume"):
            resume["has_started"] = True
        if self._container_memory:
            self._container_memory.start()
        self.main_pid = pid
        self.began = monotonic_seconds()
        self.state["main"] = {"pid": pid, "start_ticks": start_ticks(pid)}
        self.state.update({"started_at": unix_seconds(), "restarts": self._starts_count})
        self._starts_count += 1
        self.persist()

    def fork(self) -> int:
        """The child's pid; in the child this does not return."""
        if self._edit_watch:
            self._edit_watch.begin()
        self.exec_error_fd, error_write_fd = os.pipe2(os.O_CLOEXEC)
        if self._terminal:
            output_fd = os.dup(self._terminal.job_fd)
        else:
            self.pipe, output_fd = open_output(self.launch)
        # Block signals until the child resets its handlers, or they would reach our wakeup pipe.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            pid = os.fork()
            if pid == 0:
                exec_job(self.launch, self.cgroup, output_fd, error_write_fd, self._edit_watch)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.close(output_fd)
            os.close(error_write_fd)
        return pid

    def _read_exec_result(self) -> None:
        self.start_error = os.read(self.exec_error_fd, 4096).decode(errors="replace")
        os.close(self.exec_error_fd)
        self.exec_error_fd = -1
        self.handle(Event.EXEC_FAILED if self.start_error else Event.EXECUTED)

    def find_by_cgroup_and_ancestry(self) -> ProcessSet:
        """Find the job's processes by cgroup and ancestry, which cannot hang.

        Parents come first: a shell whose workers got a signal before it would skip its trap.
        """
        return {**descendants(), **self.cgroup.find()}

    def find_processes(self) -> ProcessSet:
        """Find all of the job's processes."""
        near = self.find_by_cgroup_and_ancestry()
        return {**self.find_by_environment(near), **near}

    def find_by_environment(self, near: ProcessSet) -> ProcessSet:
        """Find further processes by environment; a hung process delays this briefly."""
        launch = self.launch
        job = str(launch["job"])
        uid = int(launch["uid"])
        return tagged_processes(job, self.epoch, uid, self.environments, near)

    def _send_stop_signal(self) -> None:
        """Begin the stop sequence, then start the grace period.

        A process that starts after the signal is part of the clean-up, and gets only the final
        kill.
        """
        # A container's client would repeat the agent's signal, or exit before its container.
        if self.attempt.is_time_up or not self.launch["stop"].get("is_signalled_by_agent"):
            near = self.find_by_cgroup_and_ancestry()
            earlier_pids = all_pids()
            self._note_abandoned(near)
            self._sequence = StopSequence(
                self.stop_signal,
                self._stop_order,
                signal_each,
                self.environments,
                has_terminal=self._terminal is not None,
            )
            self._sequence.begin(near)
            # This search comes after the first signals, because a hung process delays it.
            further = self.find_by_environment(near)
            self._note_abandoned(further)
            self._sequence.begin({pid: further[pid] for pid in further if pid in earlier_pids})
            is_stop = self.attempt.reason is not Reason.EXITED  # else these are only leftovers
            self._log_launcher_note(self._sequence.launcher_note if is_stop else "")
        self._release_helpers_at = monotonic_seconds() + _HELPERS_GRACE_RATIO * self.grace_seconds
        self._set_timer(self.grace_seconds)

    def _log_launcher_note(self, own_note: str = "") -> None:
        """Name a launcher that ran on during a save, for the agent's request or this stop."""
        if note := requests.take_stop_note(self.launch) or own_note:
            self.output.write(f"esnode: {note}\n".encode(errors="replace"))

    def _stop_order(self, processes: ProcessSet) -> StopOrder:
        return order_in_job(ProcessRoles(processes, self.environments), self.stop_signal)

    def _continue_stop(self, now: float) -> None:
        if self._sequence is None:
            return
        self._sequence.poll()
        if self._release_helpers_at is not None and now >= self._release_helpers_at:
            self._release_helpers_at = None
            self._sequence.release_helpers()
            self._sequence.continue_launchers()

    def _note_abandoned(self, found: ProcessSet, *, is_kill: bool = False) -> None:
        """Remember the processes that are about to be stopped, if the command has exited by itself.

        Helpers that end with the command anyway do not count, unless they have to be killed.
        """
        if self.attempt.reason is not Reason.EXITED:
            return
        roles = ProcessRoles(found, self.environments)
        for pid in found:
            is_helper = (
                is_log_filter(pid)
                or roles.is_worker(pid)
                or roles.serves_files(pid)
                or roles.ignores(pid, self.stop_signal)
            )
            is_session = roles.descends_from(pid, self._session_pids)
            # The name is read last. A helper that began to exit meanwhile has lost the command line
            # and the descriptors that show its role, but then it has no name either.
            if (is_kill or not is_helper) and not is_session and (name := process_name(pid)):
                self._abandoned[pid] = name

    def kill(self) -> None:
        """Kill all processes and schedule a repeat."""
        self._sequence = None
        if self.attempt.reason is Reason.EXITED:
            self._note_abandoned(self.find_by_cgroup_and_ancestry(), is_kill=True)
        kill_everyone(self.cgroup, self.find_processes)
        self._set_timer(KILL_AGAIN_SECONDS)

    def reap(self) -> None:
        """Reap exited children."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                self._report_if_no_process_remains()
                return
            if pid == 0:
                return
            self._session_pids.discard(pid)
            if pid == self.main_pid and self.exit_code is None:
                self.command_exited(os.waitstatus_to_exitcode(status))

    def command_exited(self, code: int) -> None:
        """Record the main process's exit, and apply the restart policy to it."""
        self.exit_code = code
        policy = self.restart["policy"]
        if monotonic_seconds() - self.began >= float(self.restart["reset_after_seconds"]):
            self.failures = 0
        is_wanted = policy == "always" or (policy == "on-failure" and code != 0)
        wants_restart = is_wanted and self.failures < int(self.restart["maximum"])
        self.handle(Event.COMMAND_WANTS_RESTART if wants_restart else Event.COMMAND_FINISHED)

    def _report_if_no_process_remains(self) -> None:
        """Call this once there are no children. Other processes are killed in due time."""
        if self.attempt.step not in STEPS_WITH_PROCESSES or self.exit_code is None:
            return
        if self.find_processes():
            return
        if self.exec_error_fd >= 0:
            self._read_exec_result()
        self.read_output(is_last=True)
        self._sequence = None
        if self._terminal:
            self._terminal.finish(self.exit_code, self.start_error)
        self._report_edits()
        self.handle(Event.ALL_EXITED)

    def _report_edits(self) -> None:
        """Look before the next job may start, whose writes did not reach this job."""
        if self._edit_watch is None:
            return
        if line := self._edit_watch.finish(has_run=not self.start_error):
            self.output.write(line)
            self.state["edit_note"] = self._edit_watch.note

    def _settle(self) -> None:
        """Wait in case a shutdown has caused the exit. The next job may usually start meanwhile."""
        if self.attempt.command is not Command.FINISHED:
            self._set_timer(0.0)  # SIGTERM during the backoff has the same effect
        elif self.exit_code in _SHUTDOWN_CODES:
            self._set_timer(_SETTLE_SECONDS)
        else:
            # A program that handles SIGTERM can exit with any code. Short jobs are delayed less.
            ratio = 1.0 if self.launch.get("may_be_requeued") else _SETTLE_RATIO
            self._set_timer(min(_SETTLE_SECONDS, ratio * (monotonic_seconds() - self.began)))
            if not is_system_stopping():
                self.state.update({"main": None, "is_settling": True})
                self.persist()

    def _back_off(self) -> None:
        """Schedule a restart with exponential backoff."""
        longest = float(self.restart["backoff_seconds_max"])
        pause = float(self.restart["backoff_seconds"]) * 2.0 ** min(self.failures, 30)
        self.failures += 1
        self._set_timer(min(pause, longest))
        self._report_losses()
        self.state.update({"main": None, "exit": self._exit_record()})
        self.exit_code = None
        self.persist()

    def _record_end(self) -> None:
        """Record that the job has ended and no process remains."""
        self.step_due_at = None
        if self.state["phase"] != "waiting":  # else the last start is reported already
            self._report_losses()
        self.output.finish()
        self._note_time()
        self.state.update({"main": None, "exit": self._exit_record()})
        self.state.update({"ended_at": unix_seconds(), "is_proved_empty": True})
        self.persist()

    def _report_losses(self) -> None:
        """Log and record the processes that the kernel or this supervisor took from the command."""
        has_oom_kill = count_oom_kills(self.cgroup.paths) > self._earlier_oom_kills
        if self._container_memory:
            self._container_memory.close()
            has_oom_kill = has_oom_kill or self._container_memory.has_oom_kill
        abandoned = describe_abandoned(list(self._abandoned.values()))
        self.state.update({"has_oom_kill": has_oom_kill, "abandoned": abandoned})
        self._log_launcher_note()
        if has_oom_kill:
            self.output.write(f"esnode: {OOM_WARNING}\n".encode())
        if abandoned:
            advice = "To let background processes finish, make the command wait for them"
            self.output.write(f"esnode: the command exited, and {abandoned}. {advice}.\n".encode())

    def _note_time(self) -> None:
        self.state["written_at"] = unix_seconds()
        self.state["written_monotonic_seconds"] = monotonic_seconds()

    def _exit_record(self) -> ExitRecord:
        code = self.exit_code
        if self.attempt.reason is Reason.REFUSED:  # older agents read the prefix of the reason
            reason = f"cannot start: {self.start_error}"
            return {"code": None, "signal": None, "reason": reason, "start_error": self.start_error}
        return {
            "code": code if code is not None and code >= 0 else None,
            "signal": -code if code is not None and code < 0 else None,
            "reason": self.attempt.reason,
        }

    def read_output(self, *, is_last: bool = False) -> None:
        """Copy one block of job output to the log, or all remaining output if `is_last`."""
        for _ in range(LAST_READS_MAX if is_last else 1):
            if self.pipe < 0:
                return
            try:
                data = os.read(self.pipe, READ_BYTES)
            except BlockingIOError:
                break
            except OSError:  # a terminal reports its end as EIO
                data = b""
            if not data:
                is_last = True
                break
            self.output.write(data)
        if is_last:
            os.close(self.pipe)
            self.pipe = -1

    def persist(self) -> None:
        """Persist the state, retrying every second on failure."""
        self.state["phase"] = self.attempt.phase
        self.state["is_time_up"] = self.attempt.is_time_up
        self.state["output_bytes_total"] = self.output.written_total
        self.state["output_lost_bytes_total"] = self.output.lost_total
        self.state["trouble"] = self.output.error
        if self.state["ended_at"] is None:
            self._note_time()
        self.persist_at = None
        self.kept_at = monotonic_seconds()
        try:
            write_state(self.state)
        except OSError:
            if os.stat(".").st_nlink:  # no retry if the job directory was deleted
                self.persist_at = self.kept_at + RETRY_SECONDS


def _fork_session(launch: Launch, cgroup: Cgroup, folder: str, has_terminal: bool) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # as in `JobSupervisor.fork`
    try:
        if pid := os.fork():
            return pid
        try:
            run_session(launch, cgroup, folder, has_terminal=has_terminal)
        finally:
            os._exit(0)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
