"""`job update` and `--retries`, on two real agents."""

import json
import re
import shlex
import sys
from contextlib import ExitStack

import pytest

from tests.support.builders.projects import write_files
from tests.support.harness.agent.agents import run_esnode
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.submitting_user import HERE, THERE, User

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("update")]

RUN = "import os, sys\nprint('batch', sys.argv[1], os.environ.get('A'), os.environ.get('B'))\n"
RUN += "sys.exit(int(sys.argv[1]) > 64)\n"


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.names = (HERE, THERE)
        made.form()
        yield made


@pytest.fixture
def user(rack, tmp_path):
    write_files(tmp_path, {"run.py": RUN})
    yield User(rack, tmp_path)
    (tmp_path / "go").touch()


def spec_of(user, job):
    return json.loads(user.job("show", "--json", job).stdout)["spec"]


def test_a_corrected_run_keeps_its_log_and_its_successors(user):
    command = "--", sys.executable, "run.py"
    run, _ = user.submit("--env=A=1", "--env=B=2", *command, "128", node=THERE)
    summary, _ = user.submit(f"--after={run}", "--", "true")
    report, _ = user.submit(f"--after={summary}", "--", "true")
    user.wait_for(report, "failed")

    printed = user.job("update", run, "--mem=64M", "--env=A=3", "--unset=B", *command, "64").stdout

    resume = shlex.split(re.search("To continue: esnode job (.*)", printed)[1])
    assert resume == ["resume", "--restart", run, summary, report]
    user.job(*resume)
    user.wait_for(report, "succeeded")
    assert re.findall("batch.*", user.job("logs", run).stdout) == [
        "batch 128 1 2",
        "batch 64 3 None",
    ]


def test_a_waiting_job_runs_the_files_of_its_update(user, tmp_path):
    gate, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go)
    user.wait_for(gate, "running")
    job, _ = user.submit("--gpus=1", "--time=1h", "--", sys.executable, "run.py", "1")
    write_files(tmp_path, {"other.py": "import size\nprint(size.N)", "size.py": "N = 1"})

    user.job("update", job, "--gpus=2", "--", sys.executable, "other.py")
    write_files(tmp_path, {"other.py": "print('next')", "size.py": "N = 22"})
    (tmp_path / "go").touch()

    assert "\n1\n" in f"\n{user.final_log(job)}"
    spec = spec_of(user, job)
    assert (spec["devices"]["gpu"], spec["time_limit"]) == (2, "3600s")


def test_an_update_is_checked_on_the_node_of_the_job(user, rack, tmp_path):
    spec = {"name": "pinned", "command": ["false"], "placement": {"pinned": True}}
    write_files(tmp_path, {"job.json": json.dumps(spec)})
    there = f"--state-dir={rack.state_dir(THERE)}"
    job = run_esnode(tmp_path, there, "job", "submit", "--parsable", "job.json").stdout.strip()
    user.wait_for(job, "failed", THERE)

    here = f"--state-dir={rack.state_dir(HERE)}"
    refused = run_esnode(tmp_path, here, "job", "update", job, "--gpus=16")

    assert f"{THERE}: needs 16 GPUs" in refused.stderr


def test_a_refused_update_changes_nothing(user, rack, tmp_path):
    running, _ = user.submit("--", "sh", "-c", user.wait_for_go)
    waiting, _ = user.submit(f"--after={running}", "--", "true")
    user.wait_for(running, "running")
    before = spec_of(user, waiting)
    refusals = {
        (running, "--mem=1G"): "First stop it",
        (waiting, "--gpus=16"): "The job was not updated",
        (waiting, "--mem=1G", "--env=JOB_ACCOUNT_FOR_ESNODE=root"): "is reserved",
        (waiting, "--unset=ABSENT"): "has no variable ABSENT",
        (waiting, "--", sys.executable, "absent.py"): "does not exist",
        (waiting, running): "give one job",
        (waiting,): "nothing to change",
    }

    for words, error in refusals.items():
        done = run_esnode(tmp_path, f"--state-dir={rack.state_dir(HERE)}", "job", "update", *words)
        assert done.returncode
        assert error in done.stderr

    assert spec_of(user, waiting) == before


@pytest.mark.slow
def test_retries_are_counted_in_all_and_successors_see_only_the_last_result(user, tmp_path):
    third_time = "echo x >> {0}; test $(wc -l < {0}) -ge 3"
    lucky, _ = user.submit("--retries=2", "--", "sh", "-c", third_time.format("lucky"))
    unlucky, _ = user.submit("--retries=1", "--", "sh", "-c", third_time.format("unlucky"))
    successor, _ = user.submit(f"--after={lucky}", "--", "true")

    user.wait_for(successor, "succeeded")
    user.wait_for(unlucky, "failed")

    assert (tmp_path / "unlucky").read_text() == "x\nx\n"


def test_a_time_limit_is_an_end_only_for_after_any(user):
    slow, _ = user.submit("--time=1s", "--", "sleep", "600", node=THERE)
    strict, _ = user.submit(f"--after={slow}", "--", "true")
    lenient, _ = user.submit(f"--after-any={slow}", "--", "true")

    user.wait_for(lenient, "succeeded")

    assert json.loads(user.job("show", "--json", strict).stdout)["state"] == "queued"


def test_a_new_container_command_gets_the_variables_that_it_asks_for(user, tmp_path):
    write_files(tmp_path, {"bin/docker": "#!/bin/sh\n"})
    (tmp_path / "bin/docker").chmod(0o755)
    run = "--", str(tmp_path / "bin/docker"), "run", "-e", "SEED"
    gate, _ = user.submit("--", "sh", "-c", user.wait_for_go)
    user.variables = {"SEED": "1"}
    job, _ = user.submit(f"--after={gate}", *run, "box")
    user.variables = {"SEED": "2", "HF_TOKEN": "hf_" + "x" * 30, "OTHER": "3"}

    user.job("update", job, *run, "-e", "HF_TOKEN", "box")

    shown = json.loads(user.job("show", "--json", "--with-values", job).stdout)
    user.job("cancel", job)
    values = map(shown["spec"]["environment"].get, user.variables)
    assert list(values) == ["1", user.variables["HF_TOKEN"], None]


def test_a_job_does_not_carry_its_shells_variables_into_a_container(user):
    gate, _ = user.submit("--", "sh", "-c", user.wait_for_go)
    job, _ = user.submit(f"--after={gate}", "--", "true")

    with pytest.raises(AssertionError, match="Submit a new job"):
        user.job("update", job, "--", "docker", "run", "box")
