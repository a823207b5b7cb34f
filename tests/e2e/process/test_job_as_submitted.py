"""A job runs the script that its user submitted, in the user's directory and environment."""

import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import eventually, run_esnode, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.submitting_user import HERE, THERE, User

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("as-submitted")]

TRAINING = """
import multiprocessing, settings
def rate():
    return RATE
if __name__ == "__main__":
    with multiprocessing.Pool(1) as forked, multiprocessing.get_context("spawn").Pool(1) as spawned:
        print(__file__, settings.SEED, rate(), *{forked.apply(rate), spawned.apply(rate)})
"""


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.names = (HERE, THERE)
        made.form()
        yield made


@pytest.fixture
def user(rack, tmp_path):
    umask = os.umask(0o022)
    yield User(rack, tmp_path)
    os.umask(umask)
    (tmp_path / "go").touch()


@pytest.mark.parametrize("node", [HERE, pytest.param(THERE, marks=pytest.mark.slow)])
def test_a_script_that_is_edited_while_its_job_waits_runs_as_submitted(user, tmp_path, node):
    busy, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go, node=node)
    user.wait_for(busy, "running", node)
    script = tmp_path / "train.py"
    (tmp_path / "settings.py").write_text("import os\nSEED = os.environ['SEED']")
    jobs = []
    for rate, seed in ("0.1", "11"), ("0.01", "12"):
        script.write_text(TRAINING.replace("RATE", rate))
        user.variables["SEED"] = seed
        job, warnings = user.submit("--gpus=1", "--", sys.executable, "train.py", node=node)
        jobs.append(job)
        assert not warnings
    first, second = jobs
    (tmp_path / "go").touch()

    note, *_, output = user.final_log(first, node).splitlines()
    assert note == (
        f"esnode: the job gets the submitted version, read-only, of '{script}'. If a write fails "
        "with `Read-only file system`, submit with --live-files"
    )
    assert output == f"{script} 11 0.1 0.1"
    assert user.final_log(second, node) == f"{script} 12 0.01 0.01\n"
    assert json.loads(user.job("show", "--json", first).stdout)["changed_files"] == []
    assert script.read_text() == TRAINING.replace("RATE", "0.01")


def test_a_resumed_job_takes_the_files_as_they_are_at_the_resume(user, tmp_path):
    busy, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go)
    user.wait_for(busy, "running")
    (tmp_path / "run.sh").write_text("echo submitted")
    job, _ = user.submit("--gpus=1", "--", "bash", "run.sh")
    user.job("stop", job)

    (tmp_path / "run.sh").write_text("echo corrected")
    user.job("resume", job)
    (tmp_path / "run.sh").write_text("echo edited for the next job")
    (tmp_path / "go").touch()

    assert user.final_log(job).splitlines()[-1] == "corrected"


def test_a_job_that_archives_its_edited_script_keeps_the_permissions(user, tmp_path):
    busy, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go)
    user.wait_for(busy, "running")
    script = tmp_path / "run.sh"
    script.write_text('cp -p "$0" archived.sh')
    script.chmod(0o640)
    job, _ = user.submit("--gpus=1", "--", "bash", "run.sh")
    script.write_text("echo edited")
    (tmp_path / "go").touch()

    user.wait_for(job, "succeeded")

    assert (tmp_path / "archived.sh").stat().st_mode == script.stat().st_mode


def test_a_job_whose_edited_script_is_too_large_to_store_is_held(user, tmp_path):
    busy, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go)
    user.wait_for(busy, "running")
    (tmp_path / ".git").write_text("gitdir: /nowhere")  # so that only the spec can hold the script
    data = random.Random(0).randbytes(50_000).hex()
    (tmp_path / "run.sh").write_text(f"echo submitted # {data}")
    job, _ = user.submit("--gpus=1", "--", "bash", "run.sh")
    (tmp_path / "run.sh").write_text(f"echo edited # {data}")
    (tmp_path / "go").touch()

    user.wait_for(job, "stopped")
    assert "too large to store. To run the present files" in user.job("show", job).stdout
    user.job("resume", job)
    assert user.final_log(job) == "edited\n"


@pytest.mark.parametrize("node", [HERE, THERE])
def test_a_checkpoint_directory_that_another_job_needs_is_refused(rack, user, tmp_path, node):
    words = ("--checkpoint=ckpt", "--", "sh", "-c", user.wait_for_go)
    first, _ = user.submit(*words, node=node)
    user.wait_for(first, "running", node)

    def submit_again(*options):
        state = f"--state-dir={rack.state_dir(HERE)}"
        with forked_commands():
            return run_esnode(tmp_path, state, "job", "submit", *options, *words[:1], "--", "true")

    refused = submit_again()
    assert refused.returncode == 1
    assert f"job {first} needs the checkpoint directory {tmp_path}/ckpt" in refused.stderr
    for option in "--workdir=.", "--private-workdir", "--instrument":
        assert submit_again("--wait", option).returncode == 0
    user.job("stop", first)
    assert submit_again().returncode == 1
    user.job("cancel", first)
    assert submit_again().returncode == 0


@pytest.mark.slow
def test_a_migrated_job_keeps_its_configuration(rack, user, tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text("rate: 0.1\n")
    (tmp_path / "run.sh").write_text(
        f"trap 'sleep 0.5; echo trap ends with $?; exit' TERM\ncat config.yaml; {user.wait_for_go}"
    )
    words = ("--gpus=1", "--preemptible", "--", "bash", "run.sh")
    job, _ = user.submit(*words, node=f"{HERE},{THERE}")

    def running_node():
        return [name for name in rack.names if rack.job(name, job).get("state") == "running"]

    wait_until(running_node, seconds=60, why="the start")
    wait_until(lambda: "rate" in user.job("logs", job).stdout, seconds=60, why="the first output")
    (target,) = {HERE, THERE}.difference(running_node())
    config.write_text("rate: 0.01\n")

    eventually(lambda: user.job("migrate", job, "--to", target))
    (tmp_path / "go").touch()

    expected = rf"(?s)rate: 0.1\n.*trap ends with 0\n.*read-only, of '{config}'.*rate: 0.1\n"
    assert re.search(expected, user.final_log(job, target))
    assert json.loads(user.job("show", "--json", job).stdout)["changed_files"] == []


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--private-workdir",)], ids=["default", "private"])
def test_a_migrated_job_keeps_all_its_results(rack, user, tmp_path, options):
    code = "mkdir -p ckpt; trap 'touch ckpt/checkpoint_ready; exit' USR1; "
    code += f"echo $ESNODE_JOB_ATTEMPT >> rows.csv; echo started; {user.wait_for_go}; cat rows.csv"
    words = ("--gpus=1", "--checkpoint=ckpt", *options, "--", "bash", "-c", code)
    job, warnings = user.submit(*words, node=f"{HERE},{THERE}")
    wait_until(lambda: "started" in user.job("logs", job).stdout, seconds=60, why="the start")
    source, target = sorted(
        (HERE, THERE), key=lambda name: rack.job(name, job).get("state") != "running"
    )

    eventually(lambda: user.job("migrate", job, "--to", target))
    (tmp_path / "go").touch()

    assert user.final_log(job, target).splitlines()[-2:] == ["1", "2"]
    assert (tmp_path / "rows.csv").exists() is not bool(options)
    assert not warnings
    left = rack.state_dir(source) / "jobs" / job / "work"
    wait_until(lambda: not os.listdir(left), seconds=30, why="the source's directory is empty")


@pytest.mark.slow
def test_long_output_is_kept_in_a_file_and_returned_whole(user, tmp_path):
    expected = "".join(f"{number:01000}\n" for number in range(1, 45_001))
    short, _ = user.submit("--name=short", "--", "echo")
    job, _ = user.submit("--name=long", "--", "seq", "-f", "%01000g", "45000")
    user.wait_for(short, "succeeded")
    user.wait_for(job, "succeeded")

    is_whole = user.job("logs", "--tail=all", job).stdout == expected

    (kept,) = tmp_path.glob("*.log")
    assert (kept.name, kept.stat().st_mode & 0o777) == (f"long-{job}.log", 0o600)
    assert (is_whole, kept.read_text() == expected) == (True, True)


def test_too_many_names_of_nodes_are_refused_with_their_cause(rack, tmp_path):
    state = f"--state-dir={rack.state_dir(HERE)}"

    done = run_esnode(tmp_path, state, "job", "submit", "--node=n[1-99999]", "--", "true")

    assert done.returncode == 2
    assert "--node or placement.nodes lists 99,999 names" in done.stderr


def test_a_variable_reaches_the_job_whatever_its_bytes(rack, user, tmp_path):
    script = "import os; print(os.environb[b'a.\\xff'], os.environb[b'LATIN'])"
    words = ("job", "submit", "--parsable", f"--node={THERE}", "--", sys.executable, "-c", script)
    variables = ("env", os.fsdecode(b"a.\xff=1"), os.fsdecode(b"LATIN=caf\xe9\n\x1b"))

    done = run_esnode(tmp_path, f"--state-dir={rack.state_dir(HERE)}", *words, within=variables)

    assert done.returncode == 0, done.stderr
    assert user.final_log(done.stdout.strip(), THERE) == "b'1' b'caf\\xe9\\n\\x1b'\n"
    assert "LATIN" in user.job("show", "--json", done.stdout.strip()).stdout


def test_conda_activate_is_named_and_its_remedy_works(user, tmp_path):
    conda = tmp_path / "conda"
    conda.write_text("#!/bin/sh\n[ $2 = hook ] && echo 'conda() { active=$2; }'")
    conda.chmod(0o755)
    user.variables["PATH"] = f"{tmp_path}:/usr/bin:/bin"
    text = "conda activate vision\necho trains in ${active-base}"
    (tmp_path / "job.sh").write_text(text)

    _, (warning,) = user.submit("--", "bash", "job.sh")
    (tmp_path / "repaired.sh").write_text(f"{warning.split('`')[3]}\n{text}")
    job, warnings = user.submit("--", "bash", "repaired.sh")

    assert warning.startswith("`conda activate vision` (job.sh, line 1)")
    assert (user.final_log(job), warnings) == ("trains in vision\n", [])


@pytest.mark.parametrize(
    ("variables", "node", "results"),
    [
        ({"ESNODE_PRIVATE_JOB_DEFAULTS": "1"}, HERE, ["1 600\n", "2 600\n"]),
        ({}, HERE, ["2 644\n", "2 644\n"]),
        pytest.param({}, THERE, ["2 644\n", "2 644\n"], marks=pytest.mark.slow),
    ],
    ids=["0.7.0", "0.8.0", "0.8.0 on another node"],
)
def test_a_sweep_has_the_results_of_its_release(user, tmp_path, variables, node, results):
    user.variables |= variables
    jobs = {}
    for seed in (1, 2):
        code = f"echo {seed} > result; : > {tmp_path}/{seed}.done; {user.wait_for_go}; "
        code += "echo $(cat result) $(stat -c %a result)"
        job, warnings = user.submit("--gpus=1", "--", "sh", "-c", code, node=node)
        jobs[job] = warnings
        wait_until((tmp_path / f"{seed}.done").exists, seconds=60, why="the result")
    (tmp_path / "go").touch()

    assert [user.final_log(job, node) for job in jobs] == results
    assert not any(jobs.values())


def test_two_jobs_of_one_training_get_the_same_port(user, tmp_path):
    (tmp_path / "torchrun").write_text("#!/bin/sh\necho ${PET_MASTER_PORT-29500}")
    (tmp_path / "torchrun").chmod(0o755)
    line = "./torchrun --nnodes 2 --master_addr host --node_rank"
    (tmp_path / "run.sh").write_text(f"{line} $1")

    first, _ = user.submit("--", *line.split(), "0")
    second, _ = user.submit("--", "bash", "run.sh", "1")

    assert user.final_log(first) == user.final_log(second) == "29500\n"


@pytest.mark.parametrize(
    ("script", "options", "is_shared"),
    [
        ("", "--env RANK=$i --env WORLD_SIZE=2", True),
        (": torchrun --nnodes 2 --node_rank $1 --master_port $MASTER_PORT", "", True),
        (": torchrun --nnodes 1 --node_rank 0 --master_port $MASTER_PORT", "", False),
    ],
)
def test_parts_that_a_job_submits_meet_at_its_port(user, tmp_path, script, options, is_shared):
    (tmp_path / "part.sh").write_text(f"{script}\necho $MASTER_PORT")
    parent, _ = user.submit("--", "sh", "-c", f"env | grep _PORT=; {user.wait_for_go}")
    wait_until(lambda: user.job("logs", parent).stdout, seconds=60, why="the parent's ports")
    user.variables = dict(line.split("=") for line in user.job("logs", parent).stdout.split())
    for rank in "01":
        words = [*options.replace("$i", rank).split(), "--", "bash", "part.sh", rank]
        job, _ = user.submit(*words)
        assert (user.final_log(job).strip() == user.variables["MASTER_PORT"]) is is_shared


@pytest.mark.parametrize("count", ["1", "2"])
@pytest.mark.parametrize("script", ["run.sh", "outer.sh", "-c"])
def test_an_argument_of_the_script_decides_on_the_port(user, tmp_path, script, count):
    line = 'N=${1:-4}; : torchrun --nnodes "$N" --node_rank 0; echo ${PET_MASTER_PORT-29500}'
    (tmp_path / "run.sh").write_text(line)
    (tmp_path / "outer.sh").write_text('bash run.sh "$2"')
    words = {"run.sh": [], "outer.sh": ["1"], "-c": [line, "name"]}[script]

    job, _ = user.submit("--", "bash", script, *words, count)

    assert (user.final_log(job) == "29500\n") is (count == "2")


@pytest.mark.skipif(not shutil.which("tmux"), reason="needs tmux")
def test_a_script_reaches_a_tmux_session_that_it_has_not_started(user, tmp_path):
    with tempfile.TemporaryDirectory(dir="/tmp") as default:  # stands for tmux's default
        login = {"PATH": os.environ["PATH"], "TMUX_TMPDIR": default}
        (tmp_path / "run.sh").write_text(
            f"export TMUX_TMPDIR=${{TMUX_TMPDIR-{default}}}; tmux display -pt desk '#S' || :"
        )
        subprocess.run(["tmux", "new", "-ds", "desk", "sleep 280"], env=login, check=True)
        try:
            assert user.final_log(user.submit("--", "bash", "run.sh")[0]) == "desk\n"
        finally:
            subprocess.run(["tmux", "kill-server"], env=login, check=True)


def test_an_invalid_variable_is_named(tmp_path):
    done = run_esnode(tmp_path, "job", "submit", "--", "true", ESNODE_PRIVATE_JOB_DEFAULTS="maybe")

    assert done.returncode == 2
    assert "ESNODE_PRIVATE_JOB_DEFAULTS" in done.stderr
    assert "--private-defaults" not in done.stderr
