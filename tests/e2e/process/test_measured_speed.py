"""Real agents measure the steps of unmodified PyTorch programs."""

import json
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.step_reports import StepReceiver
from tests.support.harness.agent.agents import (
    REPOSITORY,
    clean_environment,
    running_agent,
    wait_until,
)
from tests.support.harness.control.policy_agents import (
    esnode,
    limits,
    policy_agent,
    wait_for_status,
)
from tests.support.harness.control.scheduler_agents import FLAGS
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.third_party.slurm import slurm_cluster
from tests.support.harness.training.paced_training import (
    PACED_LOOP,
    REPORTED_STEPS,
    SWEEP_HEADER,
    published_speeds,
)
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    PROGRAMS,
    TRAINER,
    printed_steps,
    training_environment,
)
from tests.support.harness.views.manual import bash_blocks

pytestmark = pytest.mark.process
slow = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


def listed_job(agent):
    return next(iter(agent.get("/v1/cluster/jobs?standalone=1").json()["jobs"]), {})


def wait_for_figure(agent, name):
    wait_until(lambda: listed_job(agent).get("training", {}).get(name), seconds=600, why=name)


@pytest.mark.slow
def test_each_style_of_optimizer_counts_once(tmp_path):
    training = training_environment()
    install(tmp_path)
    variables = training.variables | hook_environment(
        hook_folder=tmp_path,
        checkpoint_folder=None,
        job_id="",
        attempt=None,
        request_file=None,
        python_path=None,
    )
    command = training.command("alone", PROGRAMS / "optimizer_styles.py")
    receiver = StepReceiver()
    pipe = subprocess.PIPE
    with ExitStack() as stack:
        program = subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True)
        stack.enter_context(program)
        stack.callback(receiver.read, ())

        def counts():
            return [report.steps for report in receiver.read([program.pid]).values()]

        for number, style in enumerate(program.stdout, start=1):
            receiver.read(())  # drops the reports from before the style's last step
            wait_until(counts, seconds=60, why=style)
            assert counts() == [20 * number], style
            print(file=program.stdin, flush=True)
    assert program.returncode == 0


def run_energy_example(stack, folder, window):
    """Run the manual's energy-saving example, on a GPU that loses no speed down to 630 W, and much
    below that.
    """
    training = training_environment()
    agent = stack.enter_context(policy_agent(folder, "--hardware=simulated:h100x1"))
    stack.enter_context(published_speeds(agent, "h100x1", folder))
    rows = "d,n,1,o,100,10,98\nd,n,1,o,90,10,80\nd,n,1,o,85,15,78\n"
    (folder / "sweep.csv").write_text(SWEEP_HEADER + rows)
    esnode(agent, "simulated", "replay", 0, folder / "sweep.csv")
    shutil.copy(PACED_LOOP, folder / "train.py")
    (example,) = bash_blocks("jobs/speed.md")
    assert "max_slowdown: 5%" in example
    script = f"""
        cd {folder}
        export ESNODE_STATE_DIR={agent.state_dir} OMP_NUM_THREADS=1
        export PATH={training.folder}/bin:$PATH
        sudo() {{ "$@"; }}
    """ + example.replace("max_slowdown: 5%", f"max_slowdown: 5%, window: {window}")
    environment = clean_environment(folder, PATH=f"{Path(sys.executable).parent}:/usr/bin:/bin")
    subprocess.run(["bash", "-ec", script], env=environment, check=True)
    return agent


@pytest.mark.slow
def test_energy_example_tunes_an_unmodified_script(folder):
    with ExitStack() as stack:
        agent = run_energy_example(stack, folder, "2s")

        wait_until(lambda: limits(agent) < [700], seconds=600, why="the optimizer's first step")
        wait_for_figure(agent, "joules_per_step")

        assert "STEPS/S" in esnode(agent, "jobs")
        assert "steps/s" in esnode(agent, "job", "show", "train")
        assert "steps/s" in esnode(agent, "why", "train")
        (steps,) = agent.samples("esnode_job_steps_total").values()
        assert steps > 5


@slow
def test_energy_example_settles_and_its_measurements_survive_a_restart(folder):
    with ExitStack() as stack:
        agent = run_energy_example(stack, folder, "5s")
        wait_for_status(agent, "settled at 630 W", seconds=900)
        # These probes are too short for a stored level, which needs three windows of 5 s.
        step = listed_job(agent)["training"]["step"] + 400
        wait_until(lambda: listed_job(agent)["training"]["step"] > step, seconds=300, why="a level")
        assert "* marks a speed that was measured" in esnode(agent, "jobs")
        (row,) = json.loads(esnode(agent, "report", "--job=train", "--json"))["rows"]
        assert row["is_present_measured"]
        agent.process.terminate()
        agent.process.wait(60)
    with policy_agent(folder, "--hardware=simulated:h100x1") as agent:
        wait_for_figure(agent, "step")
        assert listed_job(agent)["is_speed_measured"]
        assert "(measured for this job)" in esnode(agent, "job", "explain", "train")


@slow
@pytest.mark.parametrize(
    ("script", "launcher", "settings"),
    [
        (TRAINER, "torchrun", {"gradient_accumulation_steps": 2}),
        (LIGHTNING, "alone", {"accumulate_grad_batches": 2}),
    ],
    ids=["trainer", "lightning"],
)
def test_framework_reports_its_total_and_ranks_count_once(folder, script, launcher, settings):
    training = training_environment()
    arguments = ("--steps=5000", "--step-seconds=0.1", f"--settings={json.dumps(settings)}")
    variables = [f"--env={name}={value}" for name, value in training.variables.items()]
    command = training.command(launcher, script, *arguments)
    with policy_agent(folder) as agent:
        options = ("--name=train", "--gpus=2", "--instrument", *variables)
        esnode(agent, "job", "submit", *options, "--", *command)
        wait_for_figure(agent, "remaining_seconds")
        progress = listed_job(agent)["training"]

        def counted():
            return sum(agent.samples("esnode_job_steps_total").values())

        wait_until(lambda: counted() >= progress["step"], seconds=60, why="the metric")
        steps = counted()
        assert steps <= max(printed_steps(esnode(agent, "job", "logs", "train"))) + 1
        assert progress["last_step"] == 5000


@slow
def test_peer_lists_the_steps_and_places_by_the_measurement(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ())
        rack.form()
        command = ("--", sys.executable, str(REPORTED_STEPS))
        submit = ("job", "submit", "--name=train", "--gpus=1", "--instrument")

        def wait_for(text, *words):
            wait_until(lambda: text in rack.run(*words, on="gpu-01"), seconds=300, why=text)

        rack.run(*submit, "--node=gpu-02", *command)
        wait_for("STEPS/S", "jobs")
        wait_for("measured for this job", "job", "explain", "train")
        # Without the hook, this job can know its speed only from the peer.
        rerun = rack.run(*submit[:-1], "--json", "--node=gpu-01,gpu-02", *command, on="gpu-01")
        wait_for("measured for this job", "job", "explain", json.loads(rerun)["id"])


@slow
def test_slurm_job_reports_its_steps(tmp_path):
    train = training_environment().command("alone", REPOSITORY / "docs/examples/train.py")
    announced = ("sh", "-c", 'echo $$ > new && mv new pid && exec "$@"', "sh", *train)
    command = shlex.join(("srun", sys.executable, "-m", "esnode", "instrument", "--", *announced))
    flags = ("--hardware=simulated:h100x2", "--scheduler=slurm", "--slurm-node-name=s1", *FLAGS)
    with slurm_cluster() as slurm, running_agent(tmp_path, *flags, **slurm.environment) as agent:
        job = slurm.submit("--gres=gpu:1", f"--chdir={tmp_path}", script=command)
        wait_until((tmp_path / "pid").exists, seconds=120, why="the program starts")
        esnode(agent, "simulated", "load", 0, 1, "--pid", int((tmp_path / "pid").read_text()))

        wait_for_figure(agent, "steps_per_second")

        assert "steps/s" in esnode(agent, "why", job)
        assert f'esnode_job_steps_total{{kind="slurm",job_id="{job}"' in agent.get("/metrics").text
