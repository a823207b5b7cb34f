"""The supervisor's event loop: start, restart, stop and record one job.

The *supervisor* is a small process that runs one start (*attempt*) of a job, and outlives the
agent. `launch` is the file in which the agent describes the attempt. A job's *epoch* increases
whenever the job changes its node.

The job's directory is the working directory. Its `fence` file holds the highest epoch that has
started there; a supervisor of a lower epoch is *fenced*, and kills its job.

Invariant: an attempt ends only when no process remains, and the exit is persisted before the
supervisor exits.
"""

import errno
import json
import os
import select
import signal
from typing import Any

from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.base.oom import OOM_WARNING, count_oom_kills
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_roles import ProcessRoles, is_log_filter
from esnode.jobs.hook.esnode_hook.process_tree import ProcessSet, descendants, start_ticks
from esnode.jobs.supervisor import requests as _requests
from esnode.jobs.supervisor.abandoned import describe_abandoned, process_name
from esnode.jobs.supervisor.container_memory import ContainerMemory
from esnode.jobs.supervisor.interactive import InteractiveTerminal
from esnode.jobs.supervisor.output import RotatingLog
from esnode.jobs.supervisor.processes import (
    Cgroup,
    all_pids,
    kill_everyone,
    signal_each,
    tagged_processes,
)
from esnode.jobs.supervisor.session import run_session
from esnode.jobs.supervisor.spawn import exec_job
from esnode.jobs.supervisor.system_state import is_system_stopping
from esnode.jobs.supervisor.terminal import open_output

STATE_SCHEMA = "esnode.job_state/1"
FENCE_SECONDS = 2.0
RETRY_SECONDS = 1.0
KILL_AGAIN_SECONDS = 0.5
_SAVERS_POLL_SECONDS = 0.05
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
_STATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
_EXIT_FILE = ".state.exit"
"""Allocated before the job starts, so that its exit can be written on a full disk."""
_EXIT_FILE_BYTES = 4096
_NOT_LOGGED = b"esnode: the output of an interactive job goes to its terminal, and is not logged\n"


def read_fence() -> int:
    """Return the job's highest known epoch; 0 if the fence file is unreadable."""
    try:
        with open("fence", encoding="ascii") as file:
            return int(file.read().strip() or 0)
    except (OSError, ValueError):
        return 0  # a temporarily missing directory must not fence the job


class JobSupervisor:
    """Supervises one job, in a single thread.

    `run` waits for signals, output and timers. Each `*_at` attribute is a timer on the monotonic
    clock, and `run_due_timers` runs those that are due. `state` is the content of `state.json`,
    which the agent reads. Its phase goes from ``starting`` to ``running``, perhaps ``stopping``,
    and then ``ended``, or ``waiting`` for a restart.

    A stop goes through `end`, `send_stop_signal` (the stop signal), and `kill` after the grace
    period. Once `finish_if_no_process_remains` finds no process, `record_end` records the exit.
    """

    def __init__(self, launch: dict[str, Any]) -> None:
        self.launch = launch
        # These two are too large for every supervisor, so only the jobs that need them load them.
        if launch.get("resume"):
            from esnode.jobs.supervisor import resume as _resume  # noqa: F401  # for `exec_job`
        if launch.get("files"):
            from esnode.jobs.supervisor import submitted_files as _submitted_files  # noqa: F401  # likewise
        self.epoch = int(launch["epoch"])
        self.output = RotatingLog(launch)
        self.cgroup = Cgroup(launch)
        self.environments = EnvironmentReader()
        self.main_pid = 0
        self.status: int | None = None
        """The wait status of the main process; None while it runs."""
        self.pipe = -1
        """The job's stdout and stderr."""
        self._terminal: InteractiveTerminal | None = None
        """Takes the place of `pipe` in an interactive job."""
        self.exec_error_fd = -1
        """Pipe that closes on a successful exec, or carries the start error."""
        self.stop_signal = signal.Signals["SIG" + launch["stop"]["signal"]]
        self.grace_seconds = float(launch["stop"]["grace_seconds"])
        self.restart = dict(launch["restart"])
        self.stop_reason = ""
        """``exited``, ``stopped``, ``killed``, ``fenced`` or ``refused``; empty while running."""
        self.start_error = ""
        self.kill_at: float | None = None
        self._linger_until: float | None = None
        """When to stop the processes that have outlived the command."""
        self._deferred: dict[tuple[int, int], ProcessSet] = {}
        """Processes that get the stop signal later, each with the processes that it awaits."""
        self.restart_at: float | None = None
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
        self._settled_at: float | None = None
        """When an exit counts as the job's own, unless a shutdown shows until then."""
        self._is_restart_refused = False
        self._wake_fd = -1
        self.began = 0.0
        """When the main process last started."""
        self.restarts = 0
        self.failures = 0
        """The consecutive restarts that count towards the limit and the backoff."""
        self.fence_at = 0.0
        """When to read the fence file next."""
        self.persist_at: float | None = None
        """When to retry a failed state write."""
        self.kept_at = 0.0
        """When the state was last written."""
        self.state: dict[str, Any] = {
            "schema": STATE_SCHEMA,
            "job": launch["job"],
            "epoch": self.epoch,
            "attempt": launch["attempt"],
            "phase": "starting",
            "supervisor": None,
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
        _allocate_exit_file()
        if self.launch.get("interactive"):
            self._open_terminal()
        else:
            self.begin()
        while not (self.state["phase"] == "ended" and self.persist_at is None):
            streams = [fd for fd in (self._wake_fd, self.exec_error_fd, self.pipe) if fd >= 0]
            writers = []
            if self._terminal:
                streams += self._terminal.readers(is_stopping=bool(self.stop_reason))
                writers = self._terminal.writers()
            ready, _, _ = select.select(streams, writers, [], self.wait_seconds())
            self._handle_signals()
            if self._terminal:
                self._serve_terminal(self._terminal, ready)
            if self.exec_error_fd in ready:
                self.started()
            if self.pipe in ready:
                self.read_output()
            self.reap()
            self.run_due_timers()

    def _open_terminal(self) -> None:
        """Wait for the client of an interactive job, without which the command never starts."""
        try:
            self._terminal = InteractiveTerminal(self.launch)
        except OSError as error:
            self.stop_reason = "refused"
            self.start_error = f"opening a terminal: {error.strerror}"
            self.record_end(None)
            return
        self.output.write(_NOT_LOGGED)
        self.state["phase"] = "waiting"
        self.persist()

    def _serve_terminal(self, terminal: InteractiveTerminal, ready: list[int]) -> None:
        terminal.serve(ready)
        if terminal.is_abandoned and not self.stop_reason:
            self.end("stopped")
        elif self.state["phase"] == "waiting" and terminal.environment is not None:
            self.launch["environment"] = terminal.environment | self.launch["environment"]
            self.begin()

    def wait_seconds(self) -> float:
        """Return the time until the next timer."""
        due = [
            self.fence_at,
            self.kill_at,
            self._linger_until,
            self.restart_at,
            self.persist_at,
            self.time_up_at,
            self._settled_at,
        ]
        seconds = max(0.0, min(at for at in due if at is not None) - monotonic_seconds())
        return min(seconds, _SAVERS_POLL_SECONDS) if self._deferred else seconds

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
        has_exited = self.stop_reason == "exited" and self.status is not None
        if number == signal.SIGTERM and has_exited and os.path.exists("stop-request"):
            self._is_restart_refused = True  # the agent's stop came too late to change the outcome
        elif number == signal.SIGTERM:
            self.end("stopped")
        elif number == signal.SIGQUIT and self._settled_at is not None:
            self._settled_at = monotonic_seconds()  # nothing is left to kill
        elif number == signal.SIGQUIT:
            self.end("killed")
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
                self.end("fenced")
            has_output = self.state["output_bytes_total"] != self.output.written_total
            if now - self.kept_at >= (KEEP_OUTPUT_SECONDS if has_output else _HEARTBEAT_SECONDS):
                self.persist()
            self._follow_time_limit()
            self._start_sessions()
        elif self.time_up_at is not None and now >= self.time_up_at:
            self._follow_time_limit()  # it may have been extended a moment ago
        if self.time_up_at is not None and now >= self.time_up_at:
            self.time_up_at = None
            has_exited = self.status is not None  # its leftover processes are being stopped
            # The time limit ends a job that still runs, or that would be restarted.
            if not has_exited or self.wants_restart(os.waitstatus_to_exitcode(self.status or 0)):
                self.state["is_time_up"] = True
                self.end("stopped")
        if self._linger_until is not None and now >= self._linger_until:
            self._linger_until = None
            if self.kill_at is None:
                self.send_stop_signal()
        self._signal_deferred()
        if self.kill_at is not None and now >= self.kill_at:
            self.kill()
        if self.restart_at is not None and now >= self.restart_at:
            self.restart_at = None
            self.restarts += 1
            # Before a restart, check again that the job may still run here.
            if read_fence() > self.epoch:
                self.stop_reason = "fenced"
                self.record_end(None)
            elif is_system_stopping():
                self.end("stopped")
            else:
                self.begin()
        if self.persist_at is not None and now >= self.persist_at:
            self.persist()

    def _follow_time_limit(self) -> None:
        seconds = _requests.stop_after_seconds(self.launch)
        if seconds != self._stop_after_seconds:
            self._stop_after_seconds = seconds
            self.time_up_at = None if seconds is None else self._launched_at + seconds

    def _start_sessions(self) -> None:
        """Fork a process for each `job exec`, so that no session can block or crash this loop."""
        is_running = self.state["phase"] == "running" and not self.stop_reason
        while is_running and len(self._session_pids) < _requests.SESSIONS_MAX:
            try:
                if (request := _requests.take_session()) is None:
                    return
                self._session_pids.add(_fork_session(self.launch, self.cgroup, *request))
            except OSError:  # the client reports a session that does not open
                return

    def begin(self) -> None:
        """Start the job's main process."""
        self.status = None
        self.stop_reason = ""
        self.kill_at = None
        self._abandoned = {}
        self._earlier_oom_kills = count_oom_kills(self.cgroup.paths)
        self.state.update(has_oom_kill=False, abandoned="")
        if self.launch["stop"].get("is_signalled_by_agent"):  # the command runs a container
            self._container_memory = ContainerMemory(self.launch["job"])
        try:
            pid = self.fork()
        except OSError as error:
            self.stop_reason = "refused"
            self.start_error = str(error.strerror)
            self.record_end(None)
            return
        if resume := self.launch.get("resume"):
            resume["has_started"] = True
        if self._container_memory:
            self._container_memory.start()
        self.main_pid = pid
        self.began = monotonic_seconds()
        self.state.update(
            phase="starting",
            main={"pid": pid, "start_ticks": start_ticks(pid)},
            started_at=unix_seconds(),
            restarts=self.restarts,
        )
        self.persist()

    def fork(self) -> int:
        """The child's pid; in the child this does not return."""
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
                exec_job(self.launch, self.cgroup, output_fd, error_write_fd)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.close(output_fd)
            os.close(error_write_fd)
        return pid

    def started(self) -> None:
        """Handle the result of the child's exec."""
        error = os.read(self.exec_error_fd, 4096).decode(errors="replace")
        os.close(self.exec_error_fd)
        self.exec_error_fd = -1
        if error:
            self.stop_reason = "refused"
            self.start_error = error
        elif self.state["phase"] == "starting":
            self.state["phase"] = "running"
            self.persist()

    def end(self, how: str) -> None:
        """Stop the job gracefully if `how` is "stopped"; otherwise kill it."""
        if self.state["phase"] == "ended" or self.stop_reason in ("killed", "fenced"):
            return
        if self.state["phase"] == "waiting":
            self.restart_at = None
            self.stop_reason = how
            self.record_end(None)
            return
        is_first = not self.stop_reason
        self.stop_reason = how
        if how != "stopped":
            self.kill_at = monotonic_seconds()
        elif is_first:
            self.state["phase"] = "stopping"
            self.persist()
            self.send_stop_signal()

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

    def send_stop_signal(self) -> None:
        """Send the stop signal, then start the grace period.

        The launchers and workers of a process that may save get the signal after its exit. A
        process that starts after the signal is part of the clean-up, and gets only the final kill.
        """
        if self.launch["stop"].get("is_signalled_by_agent") and not self.state.get("is_time_up"):
            # A container's client would repeat the signal, or exit before its container.
            self.kill_at = monotonic_seconds() + self.grace_seconds
            return
        near = self.find_by_cgroup_and_ancestry()
        roles = ProcessRoles(near, self.environments)
        deferred = roles.deferred(self.stop_signal)
        for pid, savers in deferred.items():
            self._deferred[pid, near[pid]] = {saver: near[saver] for saver in savers}
        # A running shell would start its next command as soon as the saver exits.
        if shells := {pid: near[pid] for pid in deferred if roles.runs_next_command(pid)}:
            signal_each(shells, signal.SIGSTOP)
        earlier_pids = all_pids()
        self._note_abandoned(near)
        self.ask({pid: ticks for pid, ticks in near.items() if pid not in deferred})
        # This search comes after the first signals, because a hung process delays it.
        further = self.find_by_environment(near)
        self._note_abandoned(further)
        self.ask({pid: ticks for pid, ticks in further.items() if pid in earlier_pids})
        self.kill_at = monotonic_seconds() + self.grace_seconds

    def _note_abandoned(self, found: ProcessSet, *, is_kill: bool = False) -> None:
        """Remember the processes that are about to be stopped, if the command has exited by itself.

        Helpers that end with the command anyway do not count, unless they have to be killed.
        """
        if self.stop_reason != "exited":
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
            if (is_kill or not is_helper) and not is_session and (name := process_name(pid)):
                self._abandoned[pid] = name

    def _signal_deferred(self) -> None:
        """Signal the processes whose savers have all exited."""
        due = {
            pid: ticks
            for (pid, ticks), savers in self._deferred.items()
            if all(start_ticks(saver) != started for saver, started in savers.items())
        }
        if due:
            self.ask(due)
        for process in due.items():
            del self._deferred[process]

    def ask(self, found: ProcessSet) -> None:
        """Send the stop signal, and SIGCONT so that stopped processes can handle it."""
        roles = ProcessRoles(found, self.environments)
        for pid, ticks in found.items():
            # In `train | tee log`, stopping tee would kill the trainer with SIGPIPE while it saves.
            if not is_log_filter(pid):
                signal_each({pid: ticks}, roles.signal_to_stop(pid, self.stop_signal))
        if self._terminal:  # an interactive shell ignores SIGTERM, but not a logout
            shells = filter(roles.is_interactive_shell, found)
            signal_each({pid: found[pid] for pid in shells}, signal.SIGHUP)
        signal_each(found, signal.SIGCONT)

    def kill(self) -> None:
        """Kill all processes and schedule a repeat."""
        if self.stop_reason == "stopped":
            self.stop_reason = "killed"
        if self.stop_reason == "exited":
            self._note_abandoned(self.find_by_cgroup_and_ancestry(), is_kill=True)
        kill_everyone(self.cgroup, self.find_processes)
        self.kill_at = monotonic_seconds() + KILL_AGAIN_SECONDS

    def reap(self) -> None:
        """Reap exited children."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                self.finish_if_no_process_remains()
                return
            if pid == 0:
                return
            self._session_pids.discard(pid)
            if pid == self.main_pid and self.status is None:
                self.main_ended(status)

    def main_ended(self, status: int) -> None:
        """Record the main process's exit and stop the remaining processes."""
        self.status = status
        if not self.stop_reason:
            self.stop_reason = "exited"
            self._linger_until = monotonic_seconds() + _LINGER_SECONDS
        elif self.kill_at is None:
            self.send_stop_signal()

    def finish_if_no_process_remains(self) -> None:
        """Finish or restart once no children and no other job processes remain."""
        if self.status is None or self.find_processes():
            return  # remaining processes are killed after the grace period
        if self.exec_error_fd >= 0:
            self.started()
        self.read_output(is_last=True)
        status = self.status
        self.kill_at = self._linger_until = None
        code = os.waitstatus_to_exitcode(status)
        if self._terminal:
            self._terminal.finish(code, self.start_error)
        if self.state["phase"] == "ended" or self._is_unsettled(code):
            return
        if self.stop_reason == "exited" and self.wants_restart(code):
            if not self._is_restart_refused:
                self.wait_for_restart(code)
                return
            self.stop_reason = "stopped"
        self.record_end(code)

    def _is_unsettled(self, code: int) -> bool:
        """Return whether a shutdown may yet turn out to have caused the job's exit.

        The first call starts the waiting period. Once that is over, this sets `stop_reason` to
        ``stopped`` if the system is shutting down.
        """
        now = monotonic_seconds()
        if self.stop_reason == "exited" and self._settled_at is None:
            self._settled_at = now + self._settle_seconds(code)
            self._release_resources(code)
        if self.stop_reason == "exited" and now < (self._settled_at or 0.0):
            return True
        self._settled_at = None
        if self.stop_reason == "exited" and is_system_stopping():
            self.stop_reason = "stopped"
        self._handle_signals()
        return False

    def _release_resources(self, code: int) -> None:
        """Let the next job start during the wait, unless a restart or a shutdown is likely."""
        if self.wants_restart(code) or code in _SHUTDOWN_CODES or is_system_stopping():
            return
        self.state.update(main=None, is_settling=True)
        self.persist()

    def _settle_seconds(self, code: int) -> float:
        if self.wants_restart(code):
            return 0.0  # SIGTERM during the backoff has the same effect
        if code in _SHUTDOWN_CODES:
            return _SETTLE_SECONDS
        # A program that handles SIGTERM can exit with any code. Short jobs are delayed less.
        ratio = 1.0 if self.launch.get("may_be_requeued") else _SETTLE_RATIO
        return min(_SETTLE_SECONDS, ratio * (monotonic_seconds() - self.began))

    def wants_restart(self, code: int) -> bool:
        """Return whether the restart policy calls for a restart."""
        policy = self.restart["policy"]
        if monotonic_seconds() - self.began >= float(self.restart["reset_after_seconds"]):
            self.failures = 0
        is_wanted = policy == "always" or (policy == "on-failure" and code != 0)
        return is_wanted and self.failures < int(self.restart["maximum"])

    def wait_for_restart(self, code: int) -> None:
        """Schedule a restart with exponential backoff."""
        longest = float(self.restart["backoff_seconds_max"])
        pause = float(self.restart["backoff_seconds"]) * 2.0 ** min(self.failures, 30)
        self.failures += 1
        self.restart_at = monotonic_seconds() + min(pause, longest)
        self.status = None
        self._report_losses()
        self.state.update(phase="waiting", main=None, exit=self.exit_of(code))
        self.persist()

    def record_end(self, code: int | None) -> None:
        """Record that the job has ended and no process remains."""
        if self.state["phase"] != "waiting":  # else the last start is reported already
            self._report_losses()
        self.output.finish()
        self._note_time()
        self.state.update(
            phase="ended",
            main=None,
            ended_at=unix_seconds(),
            exit=self.exit_of(code),
            is_proved_empty=True,
        )
        self.persist()

    def _report_losses(self) -> None:
        """Log and record the processes that the kernel or this supervisor took from the command."""
        has_oom_kill = count_oom_kills(self.cgroup.paths) > self._earlier_oom_kills
        if self._container_memory:
            self._container_memory.close()
            has_oom_kill = has_oom_kill or self._container_memory.has_oom_kill
        abandoned = describe_abandoned(list(self._abandoned.values()))
        self.state.update(has_oom_kill=has_oom_kill, abandoned=abandoned)
        if has_oom_kill:
            self.output.write(f"esnode: {OOM_WARNING}\n".encode())
        if abandoned:
            advice = "To let background processes finish, make the command wait for them"
            self.output.write(f"esnode: the command exited, and {abandoned}. {advice}.\n".encode())

    def _note_time(self) -> None:
        self.state.update(written_at=unix_seconds(), written_monotonic_seconds=monotonic_seconds())

    def exit_of(self, code: int | None) -> dict[str, Any]:
        """Return the exit status for the state file."""
        if self.stop_reason == "refused":  # older agents read the prefix of the reason
            reason = f"cannot start: {self.start_error}"
            return {"code": None, "signal": None, "reason": reason, "start_error": self.start_error}
        return {
            "code": code if code is not None and code >= 0 else None,
            "signal": -code if code is not None and code < 0 else None,
            "reason": self.stop_reason or "exited",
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
        self.state["output_bytes_total"] = self.output.written_total
        self.state["output_lost_bytes_total"] = self.output.lost_total
        self.state["trouble"] = self.output.error
        if self.state["ended_at"] is None:
            self._note_time()
        data = json.dumps(self.state).encode()
        self.persist_at = None
        self.kept_at = monotonic_seconds()
        temporary = _EXIT_FILE if self.state["phase"] == "ended" else ".state.new"
        try:
            file = os.open(temporary, _STATE_FLAGS, 0o600)
            try:
                if os.write(file, data) < len(data):
                    raise OSError(errno.ENOSPC, "the disk is full")
                os.ftruncate(file, len(data))
                os.fsync(file)
            finally:
                os.close(file)
            os.replace(temporary, "state.json")
            if self.state["phase"] == "ended":
                _sync_folder()
        except OSError:
            if os.stat(".").st_nlink:  # no retry if the job directory was deleted
                self.persist_at = self.kept_at + RETRY_SECONDS


def _fork_session(launch: dict[str, Any], cgroup: Cgroup, folder: str, has_terminal: bool) -> int:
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


def _allocate_exit_file() -> None:
    try:
        file = os.open(_EXIT_FILE, _STATE_FLAGS, 0o600)
        try:
            os.write(file, bytes(_EXIT_FILE_BYTES))
        finally:
            os.close(file)
    except OSError:
        return  # the exit is then written once the disk has space


def _sync_folder() -> None:
    folder = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
