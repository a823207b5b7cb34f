"""Sets up the child between fork and exec.

The job gets its own session, cgroups, user, priority, signal handling and environment.
"""

import contextlib
import errno
import fcntl
import os
import resource
import signal
from typing import TYPE_CHECKING, NoReturn

from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.processes import Cgroup
from esnode.jobs.supervisor.scripts import program_path, script_problem
from esnode.jobs.supervisor.user import take_user

if TYPE_CHECKING:
    from esnode.jobs.supervisor.edit_watch import EditWatch

EXIT_NOT_STARTED = 127
OOM_SCORE = "0"
"""Resets the supervisor's lowered score to the default."""
_PROCESSES_RATIO = 0.9
ERROR_BYTES_MAX = 4000
"""Below PIPE_BUF, so the write is atomic."""


def exec_job(
    launch: Launch, cgroup: Cgroup, output: int, error_fd: int, watch: EditWatch | None
) -> NoReturn:
    """Exec the job, or write the error to `error_fd` and exit.

    Call with all signals blocked. Without a `watch`, the command gets the present files.
    """
    step = ""
    try:
        reset_signals()
        os.setsid()
        cgroup.join()
        step = "setting CPU affinity and standard streams"
        _set_up_process(launch, output)
        if launch.get("resume"):
            from esnode.jobs.supervisor import resume  # the supervisor has imported it

            record = _open_record(resume.ADDED_FILE)
        files_notes = b""
        if watch:
            from esnode.jobs.supervisor import edit_watch, submitted_files  # likewise

            step = ""
            files_notes = submitted_files.restore(
                launch, _open_record(edit_watch.CHANGED_FILE), watch
            )
        step = f"user {launch['uid']}"
        take_user(launch)
        step = str(launch["workdir"])
        os.chdir(launch["workdir"])
        if launch.get("log_copy") and not launch.get("interactive"):
            step = launch["log_copy"]
            _copy_output_to(launch["log_copy"], launch["environment"])
        if launch.get("resume"):
            resume.add_arguments(launch, record)
        with contextlib.suppress(OSError):
            os.write(2, files_notes)
        step = launch["argv"][0]
        execute(launch["argv"], launch["environment"])
    except OSError as error:
        where = step or str(error.filename or "")
        line = f"{where}: {error.strerror}" if where else str(error.strerror)
        os.write(error_fd, line.encode(errors="replace")[:ERROR_BYTES_MAX])
    except BaseException as error:  # the child must never return to the supervisor's loop
        os.write(error_fd, f"{step}: {error}".encode(errors="replace")[:ERROR_BYTES_MAX])
    finally:
        os._exit(EXIT_NOT_STARTED)


def execute(argv: list[str], environment: dict[str, str]) -> None:
    """Replace this process, or raise an `OSError` that gives the true cause."""
    try:
        os.execvpe(argv[0], argv, environment)
    except OSError as error:
        path = program_path(argv[0], environment.get("PATH", os.defpath))
        if error.errno in (errno.ENOENT, errno.ENOEXEC) and (problem := script_problem(path)):
            raise OSError(error.errno, f"the script {problem}") from None
        raise


def _copy_output_to(path: str, environment: dict[str, str]) -> None:
    """Put `tee` between the job and its log.

    It has the rights of the job's user, and a hung file system then blocks only the job.
    """
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666))
    reader, writer = os.pipe()
    # `tee` must not be the job's child, for which the job might wait.
    if (pid := os.fork()) == 0:
        try:
            os.setsid()
            os.posix_spawnp(
                "tee",
                ["tee", "-a", os.path.abspath(path)],
                environment,
                file_actions=[(os.POSIX_SPAWN_DUP2, reader, 0)],
                setsigmask=[signal.SIGTERM, signal.SIGHUP],  # a shutdown must not cut a save short
            )
            os._exit(0)
        finally:
            os._exit(EXIT_NOT_STARTED)
    if os.waitpid(pid, 0)[1]:
        raise OSError(0, "the program `tee` is needed to write this file, and cannot be started")
    for stream in (1, 2):
        os.dup2(writer, stream)


def _open_record(name: str) -> int | None:
    """Open a file in the job's directory. Call this before changing the user and the directory."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        return os.open(name, flags, 0o600)
    except OSError:
        return None  # a full state disk must not prevent a start


def reset_signals() -> None:
    """Restore default signal handling and detach from the supervisor's wakeup pipe."""
    signal.set_wakeup_fd(-1)
    for number in range(1, signal.NSIG):
        if number not in (signal.SIGKILL, signal.SIGSTOP):
            try:
                signal.signal(number, signal.SIG_DFL)
            except OSError, ValueError:
                continue  # reserved by libc
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _set_up_process(launch: Launch, output: int) -> None:
    if launch["cpus"]:
        os.sched_setaffinity(0, launch["cpus"])
    _take_priority(int(launch["nice"]))
    _take_limits(launch.get("limits", {}))
    leave_processes_to_the_agent(launch)
    if launch.get("interactive"):
        import termios  # imported late: only an interactive job needs it

        fcntl.ioctl(output, termios.TIOCSCTTY, 0)
        standard_input = output
    else:
        standard_input = os.open(os.devnull, os.O_RDONLY)
    for target, source in enumerate(launch.get("streams") or (standard_input, output, output)):
        os.dup2(source, target)
    os.umask(launch.get("umask", 0o077))
    for note in launch.get("notes", ()):
        os.write(output, f"esnode: {note}\n".encode(errors="replace"))


def _take_limits(soft_limits: dict[str, int]) -> None:
    """Set the soft limits. A job dumps no core unless its user's shell would."""
    for name, soft in ({"CORE": 0} | soft_limits).items():
        kind = getattr(resource, f"RLIMIT_{name}")
        limit = resource.RLIM_INFINITY if soft == -1 else soft  # Python 3.15 has another number
        resource.setrlimit(kind, (limit, resource.getrlimit(kind)[1]))


def leave_processes_to_the_agent(launch: Launch) -> None:
    """RLIMIT_NPROC counts all tasks of a user, and so the agent's if the job has the same user."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    if launch["uid"] == os.geteuid() != 0 and soft != resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_NPROC, (int(_PROCESSES_RATIO * soft), hard))


def _take_priority(nice: int) -> None:
    """Set OOM score and niceness if permitted; a niced agent may be unable to."""
    try:
        with open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
            file.write(OOM_SCORE)
        os.setpriority(os.PRIO_PROCESS, 0, nice)
    except PermissionError:
        return
