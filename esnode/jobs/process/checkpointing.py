"""Requests a checkpoint from a job's processes and finds out whether one was written.

A job can save in two ways. An *instrumented* job has the *training hook* loaded into its Python
processes, and the hook saves at the next step when it finds a request file. Any other job gets the
checkpoint signal, and reports a finished save by writing its *ready file*. A `state` parameter is
the state file of the job's supervisor process, and an *attempt* is one start of the job.

A request is persisted before it is sent, so an exit that follows is attributed to the request even
if the agent restarts in between. One request is in flight, and all callers await it. The job's
files are inspected, never changed. While a job saves for a stop, its scripts must not continue; see
`shell_hold`. Every call blocks.
"""

import contextlib
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from cluster.base.files import CredentialsError, replace_file
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.jobs.hook.esnode_hook import shell_suspension
from esnode.jobs.hook.esnode_hook.saved_files import LOG_FILE, saved_files
from esnode.jobs.hook.status import HookStatus
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import CheckpointOutcome
from esnode.jobs.process import launch, processes
from esnode.jobs.process.containers.container import Container
from esnode.jobs.process.shell_hold import (
    ShellHold,
    have_crashed,
    is_crash,
    make_room_for_output,
    plan_hold,
    running_launcher_note,
    wait_until_suspended,
)
from esnode.jobs.process.signal_handlers import JobProcess, flatten, process_tree, recipients
from esnode.jobs.process.training_hook import is_in_loop, progress_of
from esnode.jobs.supervisor.requests import STOP_NOTE_FILE

REQUEST_FILE = "checkpoint-request.json"
STARTUP_SECONDS = 5.0
"""A job that has just started gets this long to install its signal handlers."""
_STARTUP_FILES_SECONDS = 300.0
"""Programs write settings and logs beside their checkpoints when they start."""
LATE_EXIT_SECONDS = 3600.0
"""How long after `checkpoint.timeout` an exit is still attributed to an unanswered signal."""
_POLL_SECONDS = 0.1
_SHARED_ANSWER_SECONDS = 1.0
"""A caller that arrives this soon after a finished save shares it, and causes no new request."""

_FileVersion = tuple[int, int, int]
"""Inode, modification time in nanoseconds, size."""


class _Request(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `REQUEST_FILE`."""

    schema: str = "esnode.checkpoint_request/1"
    epoch: int
    attempt: int
    at_unix_seconds: float
    signalled: tuple[tuple[int, int], ...]
    """Pid and start time of each process that was sent the checkpoint signal."""
    handlers_count: int
    """Processes that handle the checkpoint signal or the stop signal."""
    ready_before: _FileVersion | None
    """The version of the ready file before the request."""
    saved_before_unix_seconds: float | None
    """The time of the newest file in the checkpoint directory before the request."""
    hook_request: str = ""
    """The id of the request to the training hook; empty if the hook was not active."""
    keeps_running: bool = False
    """The hook was asked to continue after saving."""
    at_monotonic_seconds: float | None = None
    """None if written by a version before 0.7.0."""
    hold: ShellHold | None = None
    """The processes that are held for this request, until they are released."""
    have_savers_crashed: bool | None = None
    """How the signalled processes have exited, if their shell could not pass that on."""

    @property
    def awaits_stop(self) -> bool:
        """Whether the hook's trainings wait for their stop signal after the save."""
        return self.hold is not None and self.hold.awaits_stop

    def age_seconds(self, state: launch.SupervisorState | None = None) -> float:
        """Return the time until now, or until an ended attempt's exit, whatever the wall clock."""
        until = monotonic_seconds() if state is None else state.written_monotonic_seconds
        if until is not None and self.at_monotonic_seconds is not None:
            return until - self.at_monotonic_seconds
        ended_unix_seconds = state and state.ended_unix_seconds
        return (ended_unix_seconds or unix_seconds()) - self.at_unix_seconds


class Checkpointer:
    """The checkpoint requests of one attempt of a job.

    `request` sends a request, and `may_stop` is polled until the save is over. After the exit,
    `outcome` judges whether the job saved. Apart from any request, `refresh` tracks when the job
    last saved.

    The evidence of a save is, best first: the training hook's report, a new version of the job's
    ready file, or a newer file in the checkpoint directory.
    """

    def __init__(self, job: Job, folder: Path, container: Container | None = None) -> None:
        assert job.spec is not None
        self._container = container
        self._job = job
        self._spec = job.spec
        self._stop_signal = signal.Signals[f"SIG{job.spec.stop_signal}"]
        self._folder = folder
        workdir = Path(job.spec.workdir or folder / launch.WORK)
        self._ready = workdir / job.spec.checkpoint_ready
        self._data = workdir / job.spec.checkpoint_path
        has_hook = job.spec.is_instrumented and job.spec.checkpoint == "app"
        self._hook = launch.training_hook(job, folder) if has_hook else None
        self._request = self._load()
        self._answered_unix_seconds = None if self._request is None else 0.0
        """When the answer was first seen. An earlier agent's answer is of unknown age."""
        self.training = progress_of(())
        """The hook's report at the last `refresh`."""
        self.saves_on_request = False
        """Whether the hook was active, or the signal was handled, at the last `refresh`."""
        self._handles_signal = False
        self.failure = ""
        """Why the last request has failed; empty while it may still succeed."""

    def request(self, state: launch.SupervisorState | None, *, keep_running: bool = False) -> None:
        """Ask the hook, or else signal the processes that handle the checkpoint signal."""
        if self._is_in_flight(state, keep_running=keep_running):
            return
        if not self._ask_hook(state, keep_running=keep_running):
            self._signal(state)

    def _is_in_flight(self, state: launch.SupervisorState | None, *, keep_running: bool) -> bool:
        """Return whether the last request also serves this caller.

        The request must have been delivered, and have neither failed nor timed out. It must still
        be in progress, have been answered a moment ago, or have been followed by the hook's exit. A
        request that lets the job run on does not serve a caller that stops the job.
        """
        request = self._request
        if request is None or not (request.signalled or request.hook_request):
            return False
        if self.failure:
            return False
        if request.keeps_running and not keep_running:
            return False  # the hook finishes its save before it reads the next request
        if not 0 <= request.age_seconds() < self._spec.checkpoint_timeout_seconds:
            return False
        if not self.may_stop(state):
            return not self.failure
        has_exited = bool(request.hook_request) and self._has_hook_exited()
        answer_age_seconds = unix_seconds() - (self._answered_unix_seconds or 0.0)
        return has_exited or 0 <= answer_age_seconds < _SHARED_ANSWER_SECONDS

    def _ask_hook(self, state: launch.SupervisorState | None, *, keep_running: bool) -> bool:
        """Send the request to the hook; return whether the hook will answer it."""
        if self._hook is None:
            return False
        self._hook.forget_dead_trainings()
        asked = [one for one in self._statuses() if one.state == "exited" or is_in_loop(one)]
        if not asked:
            return False
        # A training that has saved for an earlier request still waits, whatever this one is for.
        is_for_stop = not keep_running or self._has_hook_exited()
        can_await_stop = is_for_stop and all(status.can_await_stop for status in asked)
        tree = () if keep_running else self._tree(state)
        inner_pids = self._hook.training_pids()
        savers = [process.pid for process in flatten(tree) if process.inner_pid in inner_pids]
        now = unix_seconds()
        request = _Request(
            epoch=self._job.epoch,
            attempt=self._job.attempt,
            at_unix_seconds=now,
            signalled=(),
            handlers_count=0,
            ready_before=None,
            saved_before_unix_seconds=None,
            hook_request=f"{self._job.history.attempts}-{now:.6f}",
            keeps_running=keep_running,
            hold=plan_hold(tree, savers, self._stop_signal, can_await_stop=can_await_stop),
        )
        self._begin(request, tree)
        try:
            self._hook.request(
                request.hook_request, then_exit=not keep_running, awaits_stop=request.awaits_stop
            )
        except OSError:  # a full state disk
            return False
        return True

    def _statuses(self) -> list[HookStatus]:
        return [] if self._hook is None else self._hook.statuses()

    def _has_hook_exited(self) -> bool:
        return any(status.state == "exited" for status in self._statuses())

    def _begin(self, request: _Request, tree: Sequence[JobProcess]) -> None:
        """Persist a request that is about to be sent, and suspend its shells and launchers."""
        hold = request.hold
        make_room_for_output(tree, hold, self._stop_signal)
        # The shells of an earlier request stay suspended, because their saver may have exited.
        if self._request is not None and (earlier := self._request.hold):
            hold = earlier.joined(hold) if hold else earlier
        self._store(request, hold=hold, at_monotonic_seconds=monotonic_seconds())
        self.failure = ""
        self._answered_unix_seconds = None
        if hold:
            shell_suspension.suspend(dict(hold.shells), self._send_to_set)
            wait_until_suspended(hold)

    def _store(self, request: _Request, **changes: object) -> None:
        self._request = msgspec.structs.replace(request, **changes)
        with contextlib.suppress(CredentialsError):  # a full state disk must not prevent a save
            replace_file(self._folder / REQUEST_FILE, msgspec.json.encode(self._request))

    def _send_to_set(self, processes: dict[int, int], number: int) -> None:
        self._send(tuple(processes.items()), signal.Signals(number))

    def _send(self, targets: Sequence[tuple[int, int]], number: signal.Signals) -> None:
        if self._container is None:
            processes.signal_all(targets, number)
        else:
            pids = [pid for pid, ticks in targets if processes.is_alive(pid, ticks)]
            self._container.send_signal(pids, number)

    @property
    def holds_shells(self) -> bool:
        """Whether shells of the job are suspended for a request, or wait for a saved training."""
        return self._request is not None and self._request.hold is not None

    def abandon_stop(self, state: launch.SupervisorState | None) -> bool:
        """Release the suspended shells if no stop has followed the request, once its save is over.

        Return whether the job must be stopped all the same, because its savers have exited.
        """
        request = self._request
        if request is None or request.hold is None or state is None or state.phase == "stopping":
            return False
        is_late = not 0 <= request.age_seconds() < self._spec.checkpoint_timeout_seconds
        if not (self.may_stop(state) or self.failure or is_late):
            return False
        # Without the request, a saved training would exit before its script has the stop signal.
        if request.hook_request and self._hook is not None and not self._has_hook_exited():
            with contextlib.suppress(OSError):  # a late answer must not end the training
                self._hook.withdraw_request()
        if self._have_savers_exited(request):
            return True
        self._release(request.hold)
        return False

    def stop_held_shells(self) -> None:
        """Signal and release a container's suspended shells. A supervisor does that for others."""
        request = self._request
        if request is not None and request.hold is not None:
            if self._have_savers_exited(request):
                self._send(request.hold.shells, self._stop_signal)
            self._release(request.hold)

    def _have_savers_exited(self, request: _Request) -> bool:
        if request.hook_request:
            return self._has_hook_exited()
        return bool(request.signalled) and not any(
            processes.is_alive(*process) for process in request.signalled
        )

    def _release(self, hold: ShellHold) -> None:
        assert self._request is not None
        self._send(hold.ancestors, signal.SIGCONT)
        self._store(self._request, hold=None)

    def _signal(self, state: launch.SupervisorState | None) -> None:
        """Persist a checkpoint request, and then send the checkpoint signal."""
        number = signal.Signals[f"SIG{self._spec.checkpoint_signal}"]
        save_or_stop = {number, self._stop_signal}

        # A job that has just started may not have installed its signal handler yet. Wait for one
        # during the first `STARTUP_SECONDS`.
        while True:
            tree = self._tree(state)
            handlers_count = sum(bool(save_or_stop & process.handled) for process in flatten(tree))
            age_seconds = unix_seconds() - (self._job.started_unix_seconds or 0.0)
            if handlers_count or not tree or not 0 <= age_seconds < STARTUP_SECONDS:
                break
            time.sleep(_POLL_SECONDS)
        # Once its saver has exited, a suspended shell looks like a recipient. It cannot answer.
        held = self._request.hold.shells if self._request and self._request.hold else ()
        found = ((process.pid, process.start_ticks) for process in recipients(tree, number))
        targets = tuple(process for process in found if process not in held)
        if self._request is not None and self._request.signalled and not targets:
            return  # the job is exiting in response to the previous request
        self._begin(
            _Request(
                epoch=self._job.epoch,
                attempt=self._job.attempt,
                at_unix_seconds=unix_seconds(),
                signalled=targets,
                handlers_count=handlers_count,
                ready_before=_version(self._ready),
                saved_before_unix_seconds=self._last_write(),
                hold=plan_hold(tree, [pid for pid, _ in targets], self._stop_signal),
            ),
            tree,
        )
        self._note_running_launchers(tree, [pid for pid, _ in targets], number)
        self._send(targets, number)

    def _note_running_launchers(
        self, tree: Sequence[JobProcess], saver_pids: Sequence[int], number: int
    ) -> None:
        """Leave the note to the supervisor, which alone writes the job's log."""
        hold = self._request.hold if self._request else None
        if text := running_launcher_note(tree, saver_pids, hold, number):
            note = {"run": [self._job.epoch, self._job.attempt], "text": text}
            with contextlib.suppress(CredentialsError):  # a full state disk must not prevent a save
                replace_file(self._folder / STOP_NOTE_FILE, msgspec.json.encode(note))

    def _tree(self, state: launch.SupervisorState | None) -> tuple[JobProcess, ...]:
        if state is None or not _is_running(state):
            return ()
        return self._container.tree() if self._container else process_tree(state.supervisor.pid)

    def may_stop(self, state: launch.SupervisorState | None) -> bool:
        """Return whether the stop signal can be sent without interrupting a save.

        This also records when the save was first seen finished, may set `failure`, and continues
        the launchers of a save that takes too long.
        """
        if self._request is None:
            return self._ready.exists()
        is_over = self._is_over(self._request, state)
        if is_over and self._answered_unix_seconds is None:
            self._answered_unix_seconds = unix_seconds()
        if is_over:
            self._note_exits(self._request)
        else:
            self._continue_launchers(self._request)
        return is_over

    def _continue_launchers(self, request: _Request) -> None:
        """The save may need a suspended launcher after all, so leave it half of the timeout."""
        hold = request.hold
        is_due = request.age_seconds() >= self._spec.checkpoint_timeout_seconds / 2
        if hold is not None and hold.launchers and is_due:
            self._send(hold.launchers[::-1], signal.SIGCONT)
            self._store(request, hold=msgspec.structs.replace(hold, launchers=()))

    def _note_exits(self, request: _Request) -> None:
        if request.hold and request.signalled and request.have_savers_crashed is None:
            crashed = have_crashed(request.signalled)
            if crashed is not None:
                self._store(request, have_savers_crashed=crashed)

    def _is_over(self, request: _Request, state: launch.SupervisorState | None) -> bool:
        if request.hook_request and self._hook is not None:
            return self._has_hook_saved(request.hook_request) or not _is_running(state)
        if self._is_ready(request):
            return True
        if request.signalled:
            return self._have_savers_exited(request)
        if state is None:
            return False
        # The job saves on the stop signal or periodically. Let a save in progress finish.
        limit = min(self._spec.stop_grace_seconds, self._spec.checkpoint_timeout_seconds / 2)
        return request.age_seconds() > limit or not self._is_writing(state)

    def _has_hook_saved(self, request_id: str) -> bool:
        """Return whether every training process has saved. Set `failure` if one could not."""
        assert self._hook is not None
        statuses = self._statuses()

        # Wait until every process in its training loop has answered this request.
        if any(
            is_in_loop(status)
            and request_id not in (status.answered_request, status.failed_request)
            for status in statuses
        ):
            return False
        failed = [status for status in statuses if status.failed_request == request_id]
        if failed:
            self.failure = failed[0].reason or "the save failed"
            with contextlib.suppress(OSError):
                self._hook.withdraw_request()
            return False
        assert self._request is not None
        # A process that has saved for a stop is about to exit, or to wait for its stop signal.
        busy = ("training", "exited") if self._request.awaits_stop else ("training",)
        return self._request.keeps_running or not any(
            status.is_alive and status.state in busy for status in statuses
        )

    def outcome(self, state: launch.SupervisorState) -> CheckpointOutcome | None:
        """Return how an ended attempt responded; None if no checkpoint was requested."""
        request = self._request
        if request is None:
            return None
        if request.hook_request:
            return self._hook_outcome(request)
        ended = state.ended_unix_seconds or unix_seconds()
        written = self._last_write()
        is_ready = self._is_ready(request)
        has_crashed = _has_crashed(request, state)

        # Without a ready file, a new file counts as a save only if some process handles the signal.
        has_new_file = written not in (None, request.saved_before_unix_seconds)
        has_written = bool(request.handlers_count) and has_new_file
        window_seconds = self._spec.checkpoint_timeout_seconds + LATE_EXIT_SECONDS
        age_seconds = request.age_seconds(state)
        # A file's date is by the wall clock, which also counts a suspend.
        ready_seconds = min(age_seconds, ended - (self.ready_at() or ended))
        # An exit that comes long after the request or the save was not caused by the signal.
        kept_running = age_seconds > window_seconds or (
            is_ready and ready_seconds > max(60, self._spec.stop_grace_seconds)
        )

        # A file from before this attempt says nothing about the attempt's unsaved work.
        if written is None or written < (self._job.started_unix_seconds or 0.0):
            unsaved_seconds = None
        else:
            unsaved_seconds = max(0.0, ended - written)
        return CheckpointOutcome(
            caused_exit=bool(request.signalled) and not kept_running,
            is_saved=is_ready or (has_written and not has_crashed),
            is_incomplete=not is_ready and has_written and has_crashed,
            unsaved_seconds=unsaved_seconds,
        )

    def _hook_outcome(self, request: _Request) -> CheckpointOutcome | None:
        has_exited = self._has_hook_exited()
        if request.keeps_running and not has_exited:
            return None  # this request has nothing to do with the exit
        was_killed = any(status.state == "training" for status in self._statuses())
        return CheckpointOutcome(caused_exit=has_exited, is_saved=has_exited and not was_killed)

    def refresh(self, state: launch.SupervisorState | None) -> float | None:
        """Update `training` and `saves_on_request`; return the time of this attempt's last save."""
        statuses = self._statuses()
        self.training = progress_of(statuses)
        training = [
            status for status in statuses if status.state == "training" and is_in_loop(status)
        ]
        is_training = bool(training) and not any(status.reason for status in training)
        if not is_training and not self._handles_signal:
            number = signal.Signals[f"SIG{self._spec.checkpoint_signal}"]
            self._handles_signal = bool(recipients(self._tree(state), number))
        self.saves_on_request = is_training or self._handles_signal

        # While processes train, the oldest of their saves counts. Otherwise the newest one does.
        saves = [status.saved_at_unix_seconds or 0.0 for status in training or statuses]
        saved_at = min(saves, default=0.0) if training else max(saves, default=0.0)
        if not saved_at or saved_at < (self._job.started_unix_seconds or 0.0):
            return self.ready_at()
        return saved_at

    def has_saved(self, state: launch.SupervisorState) -> bool:
        """Whether the attempt has written a checkpoint from which the next one can continue."""
        if self.refresh(state) is not None:
            return self.training is None or self.training.verdict != "starts_over"
        if self._spec.is_instrumented:
            return False
        started = self._job.started_unix_seconds or 0.0
        return (self._last_write() or 0.0) >= started + _STARTUP_FILES_SECONDS

    def ready_at(self) -> float | None:
        """Return when this attempt last wrote its ready file, in Unix seconds."""
        version = _version(self._ready)
        if version is None:
            return None
        _, modified_nanoseconds, _ = version
        at = modified_nanoseconds / 1e9
        return at if at >= (self._job.started_unix_seconds or 0.0) else None

    def _load(self) -> _Request | None:
        try:
            request = msgspec.json.decode((self._folder / REQUEST_FILE).read_bytes(), type=_Request)
        except OSError, msgspec.DecodeError:
            return None
        is_current = (request.epoch, request.attempt) == (self._job.epoch, self._job.attempt)
        return request if is_current else None

    def _is_ready(self, request: _Request) -> bool:
        return _version(self._ready) not in (None, request.ready_before)

    def _last_write(self) -> float | None:
        """Return the modification time of the newest file that may be part of a checkpoint."""
        return max((written for _, written in saved_files(self._data)), default=None)

    def _is_writing(self, state: launch.SupervisorState) -> bool:
        import psutil  # imported late: it takes 1 MiB

        folder = os.path.realpath(self._data)
        for process in flatten(self._tree(state)):
            with contextlib.suppress(psutil.Error, OSError):
                for file in psutil.Process(process.pid).open_files():
                    is_data = file.mode in ("w", "r+") and not LOG_FILE.search(file.path)
                    if is_data and file.fd > 2 and Path(file.path).is_relative_to(folder):
                        return True
        return False


def _has_crashed(request: _Request, state: launch.SupervisorState) -> bool:
    """Return whether an ended attempt has failed, or was killed, during its save."""
    if request.have_savers_crashed is not None:
        return request.have_savers_crashed
    if state.exit_reason == "killed":
        return True
    if state.exit_signal is not None:
        return is_crash(-state.exit_signal)
    # Launchers such as torchrun exit with 1 after a clean stop of their workers.
    return request.handlers_count == 1 and is_crash(state.exit_code or 0)


def _is_running(state: launch.SupervisorState | None) -> bool:
    if state is None or state.phase in ("waiting", "ended"):
        return False
    return processes.is_alive(state.supervisor.pid, state.supervisor.start_ticks)


def _version(path: Path) -> _FileVersion | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size
