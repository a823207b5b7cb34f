"""A job gives the same output and files as a shell would, or its submission says why not."""

import contextlib
import os
import pwd
import re
import select
import shlex
import shutil
import subprocess
import tempfile
import termios
import tty
from pathlib import Path

import pytest

from esnode.jobs.model.project import STORE_PREFIX
from tests.support.builders.shell_commands import CHOSEN_AFTERWARDS, DEVELOPED_WITH, FILES
from tests.support.harness.agent.agents import REPOSITORY, esnode_command, running_agent, slowness
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.job_agents import end_all, job_command, output
from tests.support.harness.third_party.peer_processes import free_port

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("shell-differential")]

CASES = DEVELOPED_WITH | CHOSEN_AFTERWARDS
QUICK = (
    "umask",
    "open files",
    "torchrun twice",
    "variable of a module",
    "exported function",
    "other home",
)
NO_DIFFERENCE = ("the job is unprotected",)
JOB_ID = re.compile(r"\((\w{26})\): ")
AS_A_SERVICE = ("sh", "-c", 'umask 077; ulimit -Sn 512; ulimit -Ss 8192; exec "$@"', "sh")


def _finish(shell, screen):
    """Return what a shell prints to its terminal."""
    printed = b""
    with contextlib.suppress(OSError):  # every process has closed the terminal
        while select.select([screen], [], [], 120 * slowness())[0]:
            printed += os.read(screen, 4096)
    os.close(screen)
    shell.wait(10 * slowness())
    return printed.decode()


class User:
    """Runs each line in a fresh copy of a project."""

    def __init__(self, home, agent):
        self._home, self.agent = home, agent
        self._project = home / "project"
        training = [f"{os.environ['TRAINING_ENV']}/bin"] if "TRAINING_ENV" in os.environ else []
        self.path = ":".join([str(home / "bin"), "/usr/bin", "/bin", *training])

    def run(self, case, *, as_job):
        """Return the command's results, output and files, and the notes that its submission
        printed.
        """
        for folder in "project", "meeting":
            shutil.rmtree(self._home / folder, ignore_errors=True)
            (self._home / folder).mkdir()
        for name, text in FILES.items():
            (self._home / name).parent.mkdir(parents=True, exist_ok=True)
            (self._home / name).write_text(text)
            (self._home / name).chmod(0o755)
        copies = 2 if as_job and case.is_twice else 1
        variables = {"MEETING": self._home / "meeting", "COPIES": copies}
        variables["DEFAULT_PORT"] = free_port()
        passed = [f"--env={name}" for name in variables]
        submit = esnode_command("job", "submit", "--gpus=1", "--wait", *passed, "--")
        line = case.line.replace("RUN", shlex.join(submit) if as_job else "")
        shells = [self._start(line, variables) for _ in range(copies)]
        printed = [_finish(shell, screen) for shell, screen in shells]
        outputs = set(map(self._job_output, printed)) if as_job else set(printed)
        results = {shell.returncode == 0 for shell, _ in shells}
        notes = re.findall(r"(?m)^(?:note|warning|esnode): (.*)", printed[0]) if as_job else []
        return (results, outputs, self._files()), notes

    def _start(self, line, variables):
        environment = {
            "PATH": self.path,
            "HOME": pwd.getpwuid(os.getuid()).pw_dir,
            "PYTHONPATH": f"{self._home}/lib:{REPOSITORY}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "ESNODE_STATE_DIR": self.agent.state_dir,
            **variables,
        }
        screen, terminal = os.openpty()
        tty.setraw(terminal)
        termios.tcsetwinsize(terminal, (24, 120))
        shell = subprocess.Popen(
            ["bash", "-c", f"umask 022; {line}"],
            cwd=self._project,
            env={name: str(value) for name, value in environment.items()},
            stdin=subprocess.DEVNULL,
            stdout=terminal,
            stderr=terminal,
        )
        os.close(terminal)
        return shell, screen

    def _job_output(self, printed):
        job = JOB_ID.search(printed)
        return output(self.agent, job[1]) if job and self._has_output(job[1]) else ""

    def _has_output(self, job):
        return (self.agent.state_dir / "jobs" / job / "output.log").exists()

    def _files(self):
        return {
            str(path): (path.stat().st_mode, path.is_file() and path.read_bytes())
            for path in self._project.rglob("*")
            if STORE_PREFIX not in str(path)  # where a submission keeps the project
        }


@pytest.fixture(scope="module")
def user():
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder).resolve()
        with running_agent(home, "--hardware=simulated:h100x2", within=AS_A_SERVICE) as agent:
            yield User(home, agent)
            end_all(agent.state_dir)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in CASES]
)
def test_a_job_does_what_the_shell_does_or_its_submission_says_why_not(user, name):
    case = CASES[name]
    if case.needs and not shutil.which(case.needs, path=user.path):
        pytest.skip(f"needs {case.needs}")

    in_shell, _ = user.run(case, as_job=False)
    in_job, notes = user.run(case, as_job=True)

    assert in_shell[0] == {True}, in_shell[1]
    if case.logged:
        (log,) = in_job[1]
        assert case.logged in log
    elif case.note:
        assert [note for note in notes if case.note in note], notes
        assert in_job != in_shell
    else:
        assert in_job == in_shell
        others = [note for note in notes if not note.startswith(NO_DIFFERENCE)]
        assert len(others) == bool(case.advice), others
        assert all(note.startswith(case.advice) for note in others), others


def test_job_show_names_the_files_in_a_private_directory(user):
    agent = user.agent
    with forked_commands():
        for name, options in ("kept", ()), ("private", ("--private-workdir",)):
            job_command(
                agent, "submit", "--wait", f"--name={name}", *options, "--", "touch", "model.pt"
            )
        kept, private = job_command(agent, "show", "kept"), job_command(agent, "show", "private")

    assert re.search(rf"directory +{agent.state_dir.parent}\n", kept)
    assert re.search(rf"{agent.state_dir}/jobs/\w+/work \(private, with model.pt\)", private)
    assert "STATE_DIR" not in private
    assert "_FOR_ESNODE" not in private
