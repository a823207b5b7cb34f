"""Tests two things that can change around a real job.

If a file that the job was submitted with has been edited, esnode notices that when the job starts.
If the job uses tmux or screen, its windows stay part of the job.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from esnode.jobs.model.caller import CallerProcess
from esnode.jobs.model.job import Owner
from esnode.jobs.model.stored_scripts import checksum_of
from esnode.jobs.model.submitted_files import file_variables
from esnode.jobs.process.user_access import read_as
from tests.support.harness.agent.agents import needs_root, wait_until
from tests.support.harness.jobs.job_processes import NOBODY, bench, is_alive

pytestmark = pytest.mark.process


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as made:
        yield made


@pytest.fixture
def public():
    """A directory with a short path, which every user can enter."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        os.chmod(folder, 0o755)
        yield Path(folder)


def submitted(path):
    path.write_text("rate: 0.1")
    return CallerProcess(0o022, {}, None, {str(path): checksum_of(path.read_bytes())}).variables()


def submitted_script(path, text):
    path.write_text(text)
    path.chmod(0o755)
    return file_variables({str(path): path.read_bytes()}, [str(path)], {})


def test_a_restart_runs_the_submitted_script_and_reads_what_the_job_wrote(jobs, public):
    script = public / "run.sh"
    text = "#!/bin/bash\ncd $(dirname $0); cat state.json; echo 2 > state.json; echo 'exit' > new\n"
    text += "[ -e edited ] && exit; touch edited; mv new run.sh; chmod +x run.sh; exit 1"
    (public / "state.json").write_text("1\n")
    restart = {"policy": "on-failure", "maximum": 1, "backoff": "0.1s"}

    job = jobs.bash(str(script), environment=submitted_script(script, text), restart=restart)

    assert jobs.wait_for_end(job).exit_code == 0
    first, warning, note, second = jobs.output(job).splitlines()
    assert (first, second) == ("1", "2")
    assert f"'{script}' changed while the job ran" in warning
    assert note.endswith("the job runs the submitted version")


@needs_root
def test_only_the_job_sees_the_submitted_script_and_only_as_its_user(jobs, public):
    script = public / "run.sh"
    environment = submitted_script(script, "#!/bin/sh\nid -u; stat -c '%u %a' $0; sleep 280")
    script.write_text("edited")

    job = jobs.bash(str(script), uid=NOBODY, workdir="/", environment=environment)

    wait_until(lambda: " 755" in jobs.output(job), seconds=30, why="the output")
    assert jobs.output(job).splitlines()[1:] == [str(NOBODY), f"{NOBODY} 755"]
    assert script.read_text() == "edited"


@needs_root
def test_the_agent_reads_no_file_that_the_jobs_user_could_not(public):
    (public / "a").write_text("text")
    user = Owner(uid=NOBODY, gid=NOBODY)
    assert read_as(user, [path := str(public / "a")]) == {path: b"text"}

    os.chown(public / "a", 0, 4242)
    (public / "a").chmod(0o640)
    os.mkfifo(public / "pipe")

    assert read_as(user, [path, str(public / "pipe"), "a\0b"]) == {}
    assert read_as(Owner(uid=NOBODY, gid=NOBODY, groups=(4242,)), [path]) == {path: b"text"}


def test_files_are_compared_again_at_a_restart(jobs, public):
    config = public / "a\x1b[2J.yaml"
    restart = {"policy": "on-failure", "maximum": 1, "backoff": "0.1s"}
    script = f"echo start; echo >> '{config}'; exit 1"

    job = jobs.bash(script, environment=submitted(config), restart=restart)

    jobs.wait_for_end(job)
    first, warning, second = jobs.output(job).splitlines()
    assert first == second == "start"
    assert "does not get the submitted version" in warning
    assert warning.endswith(r"a\x1b[2J.yaml'")


@needs_root
@pytest.mark.parametrize(("mode", "is_read"), [(0o644, True), (0o600, False)])
def test_files_are_compared_with_the_rights_of_the_jobs_user(jobs, public, mode, is_read):
    environment = submitted(public / "a.yaml")
    (public / "a.yaml").chmod(mode)

    job = jobs.bash(
        'test -O "$TMUX_TMPDIR" && echo', uid=NOBODY, workdir="/", environment=environment
    )

    assert jobs.wait_for_end(job).exit_code == 0
    assert ("does not get the submitted version" not in jobs.output(job)) is is_read


@pytest.mark.parametrize(
    ("variable", "start", "window", "end"),
    [
        ("TMUX_TMPDIR", "tmux new -d", "tmux new -d", "tmux kill-server"),
        ("TMUX_TMPDIR", "tmux new -d", "tmux has && :", "tmux kill-server"),
        ("SCREENDIR", "screen -dmS a", "screen -S a -X screen", "screen -S a -X quit"),
    ],
    ids=["tmux", "tmux-has", "screen"],
)
def test_a_window_stays_in_the_job_beside_an_earlier_server(
    jobs, public, variable, start, window, end
):
    if not shutil.which(start.split()[0]):
        pytest.skip(f"needs {start.split()[0]}")
    (default := public / "sockets").mkdir(mode=0o700)  # stands for the program's default
    login = {"PATH": os.environ["PATH"], variable: str(default)}
    (public / "probe").write_text(f"echo ${variable} $$ $ESNODE_JOB_ID > {public}/seen; sleep 280")
    subprocess.run([*start.split(), "sleep", "280"], env=login, check=True)
    try:
        job = jobs.bash(
            f"export {variable}=${{{variable}-{default}}}; "
            f"{window} sh {public}/probe || {start} sh {public}/probe; sleep 280"
        )
        sockets, pid, *owner = jobs.wait_for_text(public / "seen").split()
        assert owner == [job.id]

        jobs.adapter.stop(job)
        jobs.wait_for_end(job)
        jobs.adapter.clean(job)

        assert not is_alive(int(pid))
        assert not os.path.exists(sockets)
    finally:
        subprocess.run(end.split(), env=login, check=True)


@pytest.mark.parametrize("use", ["true", "mkdir $TMUX_TMPDIR/used"])
def test_the_socket_directory_is_removed_without_an_agent(jobs, public, use):
    jobs.bash(f"{use}; echo $TMUX_TMPDIR > {public}/seen")
    sockets = Path(jobs.wait_for_text(public / "seen").strip())

    wait_until(lambda: not sockets.exists(), seconds=10, why="the removal")
