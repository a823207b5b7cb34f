"""A running job's environment, permissions and output."""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from esnode.jobs.process import launch
from esnode.jobs.process.adapters import StartRefused
from tests.support.harness.agent.agents import needs_root, private_mounts
from tests.support.harness.jobs.job_processes import NOBODY, bench, cpu_seconds, memory_kibibytes

pytestmark = pytest.mark.process


@pytest.fixture(
    params=["any", pytest.param("none", marks=pytest.mark.slow)], ids=["cgroups", "no-cgroups"]
)
def place(request, tmp_path):
    with bench(tmp_path / "jobs", request.param) as made:
        yield made


@pytest.fixture
def open_place():
    """Yield a job bench in a directory that other users can enter, unlike pytest's."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o711)
        with bench(Path(folder) / "jobs") as made:
            yield made


@pytest.mark.parametrize(("has_terminal", "size"), [(False, 1 << 30), (True, 1 << 25)])
def test_output_flood_is_bounded_and_does_not_block_the_job(place, monkeypatch, has_terminal, size):
    """A flood of output neither blocks the job nor exceeds the size limit of its log.

    The test covers output to a pipe, which container jobs use, and to a terminal, which other jobs
    use.
    """
    document = launch.launch_document
    monkeypatch.setattr(
        launch,
        "launch_document",
        lambda *given, **options: document(*given, **options) | {"has_terminal": has_terminal},
    )
    job = place.bash(f"yes | head -c {size}", logs={"size": "1MiB", "files": 3})

    seen = place.wait_for_end(job, seconds=60)

    kept = [path.stat().st_size for path in place.path(job).glob("output.log*")]
    assert len(kept) == 3
    assert sum(kept) <= 3 << 20
    assert place.state(job)["output_bytes_total"] == size
    assert seen.output_lost_bytes == 0


@pytest.mark.parametrize(
    "script",
    [
        f"{sys.executable} -c 'import time; print(1 + 1); time.sleep(600)'",
        f"{sys.executable} -c 'import time; print(1 + 1); time.sleep(600)' | tee copy",
        "perl -e 'print 1 + 1, qq(\\n); sleep 600'",
        "(echo 1; sleep 600) | sed s/1/2/",
    ],
    # Results are recorded by name, and the interpreter's path differs in each release check.
    ids=["python", "tee", "perl", "sed"],
)
def test_a_line_is_logged_at_once_and_unchanged_by_programs_that_buffer_a_pipe(place, script):
    job = place.bash(script)

    place.wait_for_output(job, "2", seconds=60)
    place.adapter.kill(job)
    place.wait_for_end(job)

    assert place.output(job).rstrip("\n") == "2"


@needs_root
def test_a_job_of_another_user_can_open_its_output_by_name(open_place):
    job = open_place.bash("echo a > /dev/stdout; echo b | tee /dev/stderr > /dev/null", uid=NOBODY)

    assert open_place.wait_for_end(job).exit_code == 0
    assert open_place.output(job) == "a\nb\n"


def test_file_size_limit_loses_output_but_not_the_job(place):
    """Under a file size limit, a job loses output but still finishes.

    The limit also applies to the process that writes the job's log, so it acts like a full disk.
    """
    job = place.job("bash", "-c", "head -c 3000000 /dev/zero; echo done > done")
    place.prepare(job)
    limited = ["prlimit", "--fsize=200000", *place.supervisor_command(job)]
    subprocess.run(limited, check=True, env={"PATH": os.defpath})

    seen = place.wait_for_end(job)

    assert seen.exit_code == 0
    assert place.path(job, "work/done").exists()
    state = place.state(job)
    assert state["output_bytes_total"] == 200_000
    assert state["output_lost_bytes_total"] == 2_800_000
    assert state["trouble"] == "output was lost: File too large"


@needs_root
def test_a_job_of_another_user_has_that_users_rights_only(open_place):
    place = open_place
    other = place.bash("echo secret > mine; echo out; sleep 600", uid=NOBODY - 1)
    place.wait_for_text(place.path(other, "work/mine"))
    job = place.bash(
        f"other={place.path(other)}; id -u; id -G; umask; grep NoNewPrivs /proc/self/status; "
        "cat $other/work/mine $other/output.log; ls $other; "
        "cat ../fence ../launch-1.json; echo x > ../fence; readlink /proc/self/fd/0; ulimit -c",
        uid=NOBODY,
    )
    place.wait_for_end(job)

    lines = place.output(job).splitlines()

    assert lines[:4] == ["65534", "65534", "0077", "NoNewPrivs:\t1"]
    assert [line.rpartition(": ")[2] for line in lines[4:10]] == ["Permission denied"] * 6
    assert lines[10:] == ["/dev/null", "0"]
    log = place.path(job, "output.log").stat()
    assert (log.st_uid, log.st_mode & 0o777) == (NOBODY, 0o600)


def test_job_inherits_no_agent_environment_or_descriptors(place, monkeypatch):
    monkeypatch.setenv("ESNODE_TOKEN", "secret")
    job = place.bash("env; ls -1 /proc/self/fd", environment={"WANTED": "yes"})
    place.wait_for_end(job)

    text = place.output(job)

    assert "WANTED=yes\n" in text
    assert "secret" not in text
    assert f"ESNODE_JOB_ID={job.id}\n" in text
    assert text.split("\n")[-5:] == ["0", "1", "2", "3", ""]


@pytest.mark.parametrize(
    ("command", "more", "line"),
    [
        pytest.param(("/no/such",), {}, "/no/such: No such file or directory", id="no such file"),
        pytest.param(("nothing-here",), {}, "nothing-here: No such file", id="not in the path"),
        pytest.param(("/etc/passwd",), {}, "/etc/passwd: Permission denied", id="no program"),
        pytest.param(("true",), {"workdir": "/no/where"}, "/no/where: No such", id="no workdir"),
    ],
)
def test_unstartable_job_gives_one_line_error(place, command, more, line):
    with pytest.raises(StartRefused, match=f"^{line}"):
        place.start(*command, **more)


def test_non_utf8_arguments_reach_the_program_unchanged(place):
    odd = "a b\n\udcff\u00e9$HOME'\""
    job = place.start("printf", "%s", odd)
    place.wait_for_end(job)

    assert place.path(job, "output.log").read_bytes() == odd.encode(errors="surrogateescape")


def interpreter_kibibytes():
    """Return the memory of this Python with the standard modules that a supervisor needs."""
    program = "import ctypes, json, socket, subprocess, typing\n"
    program += "typing.NamedTuple('A', []); print(); input()"
    command = sys.executable, "-I", "-S", "-u", "-c", program
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as python:
        python.stdout.readline()
        memory = memory_kibibytes(python.pid)
        python.communicate(b"\n")
    return memory["Anonymous"]


def test_supervisor_uses_little_memory_and_is_idle(place):
    job = place.bash("sleep 600")
    place.wait_for_phase(job, "running")
    supervisor = place.supervisor_pid(job)
    time.sleep(0.5)
    used_before = cpu_seconds(supervisor)

    time.sleep(5)

    assert cpu_seconds(supervisor) - used_before <= 0.02
    assert memory_kibibytes(supervisor)["Anonymous"] <= interpreter_kibibytes() + 2560


@pytest.mark.parametrize("place", ["any"], ids=["cgroups"], indirect=True)
def test_job_above_its_memory_limit_is_oom_killed(place):
    files = ("memory.limit_in_bytes", "memory.max")
    if not any((path / name).exists() for path in place.groups.parents for name in files):
        pytest.skip("no memory controller here")
    job = place.start("python3", "-c", "print(len(b'x' * 300_000_000))", memory="64MiB")

    seen = place.wait_for_end(job)

    assert (seen.exit_signal, seen.end) == (9, "exited")


@pytest.mark.slow
def test_instantly_exiting_job_does_not_kill_its_launcher(place):
    """Jobs that exit at once still report their exit code of 0.

    When a job ends, esnode kills all leftover processes that carry the job's ID. The process that
    started the job carries that ID too, and must be spared.
    """
    jobs = [place.start("true") for _ in range(30)]

    assert [place.wait_for_end(job).exit_code for job in jobs] == [0] * 30


@pytest.mark.slow
def test_twenty_concurrent_jobs_each_record_their_exit(place):
    jobs = [place.bash(f"sleep 0.5; exit {number}") for number in range(20)]

    ends = [place.wait_for_end(job, seconds=20).exit_code for job in jobs]

    assert ends == list(range(20))


@needs_root
def test_other_users_process_with_the_job_id_is_left_alone(open_place):
    place = open_place
    job = place.bash("sleep 600", uid=NOBODY)
    environment = {"ESNODE_JOB_ID": job.id, "ESNODE_JOB_EPOCH": "1"}
    with subprocess.Popen(["sleep", "600"], env=environment, user=NOBODY - 1) as stranger:
        try:
            place.adapter.kill(job)
            place.wait_for_end(job)
            place.wait_for_death(job)

            assert stranger.poll() is None
        finally:
            stranger.kill()


@needs_root
def test_supervisor_waits_on_a_full_disk_until_the_exit_is_persisted(tmp_path):
    """If the disk is full when a job exits, the process that watches the job waits until it can
    store the exit code. The disk is a tmpfs in a private mount namespace, so nothing else is
    affected.
    """
    folder = tmp_path / "small"
    folder.mkdir()
    script = f"mount -t tmpfs -o size=512k tmpfs {folder}"
    test = [sys.executable, "-m", "tests.support.programs.job_full_disk", str(folder)]
    environment = {**os.environ, "PYTHONPATH": os.getcwd()}

    command = [*private_mounts(script), *test]
    done = subprocess.run(
        command, capture_output=True, text=True, env=environment, timeout=60, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr
    output, *others = done.stdout.splitlines()
    assert output == f"cannot record the job's exit: the disk of {folder}/jobs/{{}} is full"
    assert others == ["alive", "7 exited"]
