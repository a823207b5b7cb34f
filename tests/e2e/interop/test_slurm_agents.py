"""Real agents on simulated GPUs, under a real Slurm."""

import json
import re
import shutil
import signal
import sys
from contextlib import ExitStack

import pytest

from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import REPOSITORY, esnode_command, running_agent, wait_until
from tests.support.harness.agent.ignored_conditions import QUIET_HOST, follow_advice
from tests.support.harness.control.policy_agents import (
    apply,
    esnode,
    limits_once_read,
    wait_for_limits,
    wait_for_status,
)
from tests.support.harness.control.scheduler_agents import (
    FLAGS,
    SlurmRack,
    check_health_drains,
    cool,
    half_upgraded_driver,
    overheat,
    status,
    wait_for_job,
    wait_for_text,
)
from tests.support.harness.power.power_racks import NAMES
from tests.support.harness.programs import write_program
from tests.support.harness.third_party.slurm import slurm_cluster
from tests.support.harness.views.consoles import in_terminal
from tests.support.harness.views.manual import bash_blocks, run_script

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES
MOVABLE = ("--gres=gpu:1", "--comment=esnode:migrate esnode:grace=2s")
TRAINING = """
step=$(cat checkpoint || echo 0)
trap 'echo $step > checkpoint' USR1
echo $SLURMD_NODENAME $step >> starts
while sleep 0.2; do step=$((step + 1)); done
"""


@pytest.fixture
def slurm():
    with slurm_cluster() as slurm:
        yield slurm


@pytest.fixture
def stack(slurm):
    with ExitStack() as stack:
        yield stack


def lone_agent(slurm, folder, *flags, node="s1", **environment):
    flags = ("--scheduler=slurm", f"--slurm-node-name={node}", *FLAGS, *flags)
    return running_agent(
        folder, "--hardware=simulated:h100x2", *flags, name=node, **slurm.environment | environment
    )


def starts(slurm):
    return [line.split() for line in (slurm.folder / "starts").read_text().splitlines()]


def wait_for_resume(slurm):
    wait_until(lambda: len(starts(slurm)) > 1, seconds=120, why="the second start")
    first, (node, step) = starts(slurm)
    assert first == ["s1", "0"]
    assert node != "s1"
    assert int(step) == int((slurm.folder / "checkpoint").read_text()) > 0
    return node


def wait_in_service(slurm, node, seconds=60):
    wait_until(
        lambda: slurm.node(node, "StateComplete") in ("idle", "mixed", "allocated"),
        seconds=seconds,
        why=f"{node} in service",
    )


def wait_for_node(slurm, node, field, text, seconds=60):
    wait_until(lambda: slurm.node(node, field).startswith(text), seconds=seconds, why=text)


@pytest.mark.slow
@pytest.mark.parametrize("cools", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_job_on_a_hot_gpu_resumes_on_another_node(slurm, tmp_path, stack, cools):
    rack = SlurmRack(slurm, tmp_path, stack)
    rack.form()
    hot = rack.agents[ONE]
    job = slurm.submit(*MOVABLE, script=TRAINING)
    on_cool_gpu = slurm.submit(*MOVABLE)
    overheat(hot)

    node = wait_for_resume(slurm)

    assert slurm.node("s1", "Reason").startswith("esnode: overheating: GPU 0 is")
    assert (slurm.job(on_cool_gpu, "NodeList"), slurm.job(on_cool_gpu, "RestartCnt")) == ("s1", "0")
    wait_for_text(hot, f"restarted on {node}")
    explanation = rack.run("why", job, on=THREE)
    assert f"Slurm job {job} on {ONE}: migrated" in explanation
    assert "overheating: GPU 0" in explanation

    def usage():
        rows = rack.agents[THREE].get(f"/v1/report?job={job}").json()["rows"]
        return [(row["kind"], row["id"], len(row["nodes"])) for row in rows]

    wait_until(lambda: usage() == [("slurm", job, 2)], seconds=60, why="one row for both nodes")
    wait_until(
        lambda: f"restarted on {node}" in esnode(hot, "migrations", job),
        seconds=30,
        why="the source sees the restart",
    )
    assert "drained by esnode" in esnode(hot, "scheduler")
    assert "intact" in esnode(hot, "audit", "verify")
    if cools:  # a GPU counts as recovered only after minutes
        cool(hot)
        wait_in_service(slurm, "s1", seconds=400)
        slurm.submit("--nodelist=s1")


def test_driver_and_power_faults_drain_the_node_until_repaired(slurm, tmp_path):
    library = half_upgraded_driver(tmp_path)
    with lone_agent(slurm, tmp_path, "--hardware=auto", **library.environment):
        check_health_drains(library, lambda: slurm.node("s1", "Reason").removeprefix("none"))
        wait_in_service(slurm, "s1")


@pytest.mark.slow
def test_ignoring_a_fault_ends_its_drain_and_a_second_fault_drains_again(slurm, tmp_path):
    with lone_agent(slurm, tmp_path, *QUIET_HOST) as agent:
        esnode(agent, "simulated", "fault", "0", "needs-reset")
        wait_for_node(slurm, "s1", "Reason", "esnode: gpu-fault: GPU 0")

        follow_advice(agent, esnode(agent, "status", code=1))

        wait_in_service(slurm, "s1")
        job = slurm.submit("--nodelist=s1", *MOVABLE[1:], "--gres=gpu:2")
        wait_for_job(agent, job)
        assert "- Ignored (gpu_fault:" in esnode(agent, "status")
        assert slurm.job(job, "RestartCnt") == "0"

        esnode(agent, "simulated", "fault", "1", "needs-reset")
        wait_for_node(slurm, "s1", "Reason", "esnode: gpu-fault: GPU 1")
        esnode(agent, "status", code=1)


@pytest.mark.slow
def test_comment_limits_the_gpu_until_the_job_ends_even_with_slurm_down(slurm, tmp_path):
    script = "until [ -e done ]; do sleep 0.1; done"
    job = slurm.submit("--gres=gpu:1", "--comment=esnode:power=450W", script=script)
    typo = slurm.submit("--gres=gpu:1", "--comment=esnode:migrate esnode:power=lots")
    with lone_agent(slurm, tmp_path, "--control-scheduler=observe") as agent:
        wait_for_limits(agent, 450, 700)
        wait_for_text(agent, "own power limit 450 W per GPU")
        assert "'lots' in the comment's esnode:power is not a power" in esnode(agent, "why", typo)
        agent.end(signal.SIGKILL)

    slurm.stop("slurmctld")
    with lone_agent(slurm, tmp_path, "--control-scheduler=observe") as agent:
        # Until Slurm has stated its `PrivateData`, only the control socket serves these texts.
        wait_until(lambda: status(agent)["error"], seconds=90, why="a failed poll")
        assert "Slurm is unavailable" in esnode(agent, "scheduler", code=1)
        wait_until(
            lambda: "own power limit 450 W per GPU" in esnode(agent, "why", job),
            seconds=90,
            why="the job's limit",
        )
        assert "lifted" not in esnode(agent, "why", job)
        assert limits_once_read(agent) == [450, 700]
        (slurm.folder / "done").touch()
        wait_for_limits(agent, 700, 700)
    slurm.start_controller()


@pytest.mark.slow
def test_a_budget_cut_takes_watts_from_the_low_priority_job_even_with_slurm_down(
    slurm, tmp_path, stack
):
    priorities = "--scheduler-priorities=partition:urgent=0,partition:batch=3"
    rack = SlurmRack(slurm, tmp_path, stack, priorities)
    rack.form()
    rack.create_budget(shared_ratio=1.0)
    low = slurm.submit("--gres=gpu:2", "--nodelist=s1", "--job-name=a|b\n\x1b[2J")
    high = slurm.submit("--gres=gpu:2", "--nodes=2", "--partition=urgent")
    for name, job in zip(NAMES, (low, high, high), strict=True):
        rack.load(name, 1.0)
        wait_for_job(rack.agents[name], job)
    span = rack.power(ONE)["cap"]["highest_watts"] - rack.floor_watts

    def cut(watts):
        rack.budget_watts -= round(watts)
        rack.run("power", "budget", "set", "r01", str(rack.budget_watts), "--yes")
        wait_until(lambda: sum(map(rack.cap, NAMES)) <= rack.allowed_watts, seconds=60, why="cut")

    def rows():
        return {
            one["node_name"]: one for one in rack.agents[TWO].get("/v1/cluster/jobs").json()["jobs"]
        }

    def only_low_lost():
        kept = [(rack.cap(name) - rack.floor_watts) / span for name in NAMES]
        return kept[0] < 0.5 and min(kept[1:]) > 0.85

    cut(0.8 * span)
    wait_until(only_low_lost, seconds=90, why="the low-priority job alone to lose power")
    wait_until(lambda: rows()[ONE]["capped_seconds"], seconds=30, why="time spent capped")
    assert [(rows()[name]["id"], rows()[name]["priority"]) for name in NAMES] == [
        (low, 3), (high, 0), (high, 0),
    ]  # fmt: skip
    wait_until(lambda: rows()[ONE]["energy_joules"] > 0, seconds=30, why="the energy")
    gangs = [slot["gang"] for slot in rack.power(ONE)["currencies"][0]["slots"]]
    assert gangs[0] is None
    assert gangs[1] == gangs[2] is not None
    table = rack.run("jobs")
    assert (table.count("\n"), table.count(" Wh"), "\x1b" in table) == (4, 3, False)
    (report,) = json.loads(rack.run("efficiency", "--json"))["jobs"]
    assert (report["id"], report["kind"]) == (low, "slurm")
    assert report["capped_seconds"]["value"] > 0 < report["energy_joules"]["value"]
    wait_for_node(slurm, "s1", "Weight", "12")

    slurm.stop("slurmctld")
    stack.callback(slurm.start_controller)
    cut(0.5 * span)
    wait_for_text(rack.agents[ONE], "Slurm is unavailable, so nothing is drained or migrated")
    wait_until(lambda: "Slurm is" in rack.agents[ONE].get("/status").text, seconds=30, why="a tick")
    assert "Slurm is unavailable" in rack.run("status", code=1)
    assert rack.cap(ONE) < min(rack.cap(TWO), rack.cap(THREE))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scontrol", "reason"),
    [
        ("exec sleep 600", "scontrol timed out"),
        ('exec setpriv --reuid 65534 scontrol "$@"', "give its user AdminLevel=Admin"),
    ],
    ids=["hanging", "not-root"],
)
def test_capping_continues_while_slurm_hangs_or_refuses(slurm, tmp_path, stack, scontrol, reason):
    for name in ("sinfo", "squeue", "scancel"):
        write_program(tmp_path, f'exec {name} "$@"', name)
    write_program(tmp_path, scontrol, "scontrol")
    rack = SlurmRack(slurm, tmp_path, stack, f"--slurm-bin-path={tmp_path}", names=NAMES[:1])
    rack.form()
    rack.create_budget()
    agent, before = rack.agents[ONE], rack.cap(ONE)
    job = slurm.submit(*MOVABLE, script=TRAINING)
    overheat(agent)

    wait_for_text(agent, reason)
    rack.run("power", "budget", "set", "r01", str(rack.budget_watts - 200), "--yes")

    wait_until(lambda: rack.cap(ONE) < before - 150, seconds=30, why="a lower cap")
    assert (slurm.job(job, "RestartCnt"), slurm.node("s1", "Reason")) == ("0", "none")
    agent.end(signal.SIGTERM)
    assert agent.events("agent_stopped")


@pytest.mark.slow
def test_a_whole_rack_overheating_drains_one_node_and_an_operator_may_drain_more(
    slurm, tmp_path, stack
):
    rack = SlurmRack(slurm, tmp_path, stack)
    rack.form()
    for agent in rack.agents.values():
        overheat(agent)

    def drained():
        return [name for name in NAMES if slurm.node(f"s{name[-1]}", "Reason") != "none"]

    wait_until(drained, seconds=90, why="a drain")
    (first,) = drained()
    second, third = (name for name in NAMES if name != first)
    for name in (second, third):
        wait_for_text(rack.agents[name], "drain limit is 1 of 3 nodes")
    rack.agents[first].end(signal.SIGKILL)
    wait_for_text(rack.agents[second], f"{first} (no reply)")
    assert drained() == [first]
    # The load that heats the GPU belongs to no job, so the node does not become empty.
    progress = rack.run(
        "cluster", "drain", second, "--wait=15s", on=third, code=1, with_stderr=True
    )
    assert "in use outside esnode" in progress
    assert set(drained()) == {first, second}


@pytest.mark.slow
def test_an_operator_migrates_and_drains_from_another_node(slurm, tmp_path, stack):
    rack = SlurmRack(slurm, tmp_path, stack)
    rack.form()
    job = slurm.submit(*MOVABLE, script=TRAINING)
    stays = slurm.submit("--nodelist=s3")
    wait_for_job(rack.agents[ONE], job)
    (tmp_path / ".config").rename(tmp_path / "keys")
    assert "operator key" in rack.run("migrate", job, on=TWO, code=4, with_stderr=True)
    (tmp_path / "keys").rename(tmp_path / ".config")
    assert "can migrate" in rack.run("migrate", job, "--dry-run", on=TWO)
    assert "tried s9" in rack.run("migrate", job, "--to=s9", on=TWO, code=1, with_stderr=True)

    assert "restarted on s3" in rack.run("migrate", job, "--to=s3", on=TWO)

    assert wait_for_resume(slurm) == "s3"
    wait_for_job(rack.agents[THREE], job)
    plan = rack.run("cluster", "drain", THREE, "--dry-run", code=1)
    assert f"Slurm job {job} would move" in plan
    assert f"Slurm job {stays} blocks the drain" in plan
    progress = rack.run(
        "cluster", "drain", THREE, "--reason=PSU", "--wait=15s", code=1, with_stderr=True
    )
    assert f"Job {stays} not migrated" in progress
    assert slurm.node("s3", "Reason").endswith("PSU")
    slurm.run("scancel", stays)
    rack.run("cluster", "drain", THREE)
    slurm.wait_running(job)
    assert slurm.job(job, "NodeList") != "s3"
    rack.run("cluster", "undrain", THREE)
    wait_in_service(slurm, "s3")


@pytest.mark.slow
def test_a_migration_survives_a_kill_of_the_agent_at_every_step(slurm, tmp_path):
    job = slurm.submit(*MOVABLE, script=TRAINING)
    for step in ("preparing", "signalling", "checkpointing", "stopping", "starting", "done"):
        with lone_agent(slurm, tmp_path, "--scheduler-interval=3s") as agent:
            if step == "preparing":
                wait_for_job(agent, job)
                esnode(agent, "migrate", job, "--no-wait")
            else:
                wait_for_text(agent, f"'step': '{step}'")
            agent.end(signal.SIGKILL)
    wait_for_resume(slurm)


@pytest.mark.slow
def test_another_agent_releases_the_job_of_a_node_that_never_returns(slurm, tmp_path):
    job = slurm.submit(*MOVABLE, script=f"trap '' TERM\n{TRAINING}")
    with lone_agent(slurm, tmp_path, "--scheduler-migration-timeout=15s") as agent:
        wait_for_job(agent, job)
        esnode(agent, "migrate", job, "--no-wait")
        wait_for_text(agent, "'step': 'stopping'")
        agent.end(signal.SIGKILL)
    assert slurm.job(job, "PriorityLong") == "0"
    slurm.update("NodeName=s1", "State=DRAIN", "Reason=dead")
    with lone_agent(slurm, tmp_path, node="s2") as other:
        wait_for_resume(slurm)
        assert "expired migration" in esnode(other, "why", job)


@pytest.mark.slow
def test_a_fault_drains_only_in_enforce_mode_and_off_undoes_the_drain(slurm, tmp_path):
    job = slurm.submit("--gres=gpu:1")
    with lone_agent(slurm, tmp_path, "--control-scheduler=observe") as agent:
        wait_for_job(agent, job)
        esnode(agent, "simulated", "fault", "0", "xid", "79")
        wait_for_text(agent, 'dry run; set control_scheduler = "enforce"')
        esnode(agent, "control", "pause", "scheduler", "--reason=test")
    with lone_agent(slurm, tmp_path) as agent:
        wait_for_text(agent, "scheduler is paused")
        assert slurm.node("s1", "Reason") == "none"
        esnode(agent, "control", "resume", "scheduler")
        wait_for_node(slurm, "s1", "Reason", "esnode: gpu-fault")
        wait_for_text(agent, "has not opted in")
    with lone_agent(slurm, tmp_path, "--control-scheduler=off"):
        wait_in_service(slurm, "s1")
    assert slurm.job(job, "RestartCnt") == "0"


@pytest.mark.slow
def test_a_policy_migrates_a_job_once(slurm, tmp_path):
    job = slurm.submit(*MOVABLE, script=TRAINING)
    with lone_agent(slurm, tmp_path) as agent:
        apply(agent, policy(ALWAYS, "migrate_pod"))
        node = wait_for_resume(slurm)
    with lone_agent(slurm, tmp_path, "--scheduler-migration-cooldown=10m", node=node) as agent:
        apply(agent, policy(ALWAYS, "migrate_pod"))
        wait_for_status(agent, f"job {job} cannot migrate: the job started recently")


@pytest.mark.slow
def test_a_lasting_shortage_moves_a_job_to_a_rack_with_power(slurm, tmp_path, stack):
    rack = SlurmRack(slurm, tmp_path, stack, "--scheduler-shortage-duration=3s", names=NAMES[:2])
    rack.form()
    slurm.submit(*MOVABLE, "--exclude=s2", script=TRAINING)  # before a budget raises s1's weight
    rack.create_budget(shared_ratio=0.2)
    rack.load(ONE, 1.0)
    wait_for_text(rack.agents[ONE], "no other rack has spare power")
    for node in ("s1", "s2"):
        wait_for_node(slurm, node, "Weight", "12")
    assert slurm.job(slurm.submit(), "NodeList") == "s3"

    (tmp_path / "token").write_text(rack.run("cluster", "invite", "--rack", "r02"))
    rack.start(THREE)
    rack.run("cluster", "join", "--name", THREE, "--token-file", f"{tmp_path}/token", on=THREE)

    assert wait_for_resume(slurm) == "s3"
    rack.load(ONE, 0)
    wait_until(lambda: slurm.node("s1", "Weight") != "12", seconds=90, why="a lower weight")


@pytest.mark.slow
def test_a_closed_power_gate_drains_the_node(slurm, tmp_path, stack):
    rack = SlurmRack(slurm, tmp_path, stack, names=NAMES[:1])
    rack.form()
    rack.create_budget(shared_ratio=0.2)
    rack.agents[ONE].end(signal.SIGKILL)
    rack.run("simulated", "reboot")
    rack.run("simulated", "fault", "all", "refuse-limit")
    rack.start(ONE)
    wait_for_node(slurm, "s1", "Reason", "esnode: power-gate")
    rack.run("simulated", "fault", "all", "clear")
    wait_in_service(slurm, "s1", seconds=120)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed")
def test_the_console_lists_and_migrates_a_slurm_job(slurm, tmp_path, stack):
    rack = SlurmRack(slurm, tmp_path, stack)
    rack.form()
    task = slurm.submit(*MOVABLE, "--array=7", "--job-name=[bold]fit", script=TRAINING) + "_7"
    command = esnode_command("console", f"--state-dir={rack.state_dir(TWO)}", "--screen=jobs")
    with in_terminal(tmp_path, command) as terminal:
        terminal.sees(task, "[bold]fit", "ENERGY", " Wh", "CAPPED")
        terminal.press("m")
        terminal.sees("Its scheduler stops the job")
        terminal.press("y")
        terminal.sees("migrated", f"restarted on {wait_for_resume(slurm)}")


def test_the_prolog_keeps_a_job_waiting_until_the_agent_confirms_the_cap(tmp_path):
    write_program(tmp_path, f'exec {sys.executable} -m esnode "$@"', "esnode")
    settings = (
        f"PYTHONPATH={REPOSITORY} ESNODE_STATE_DIR={tmp_path}/s1-state ESNODE_GATE_TIMEOUT=2s"
    )
    script = f"{settings} PATH={tmp_path} exec {REPOSITORY}/deploy/slurm/prolog.sh"
    prolog = write_program(tmp_path, script, "prolog")
    with slurm_cluster(f"Prolog={prolog}", nodes=["s1"]) as slurm:
        slurm.run("sbatch", "--wrap=touch ran", cwd=slurm.folder)
        wait_for_node(slurm, "s1", "StateComplete", "idle+drain")
        assert slurm.node("s1", "Reason").startswith("esnode: power-gate")
        assert not (slurm.folder / "ran").exists()
        with lone_agent(slurm, tmp_path, "--slurm-node-name="):
            wait_until((slurm.folder / "ran").exists, seconds=90, why="the job")


@pytest.mark.slow
def test_a_drain_in_observe_mode_names_the_command_that_finishes_it(slurm, tmp_path, stack):
    rack = SlurmRack(slurm, tmp_path, stack, "--control-scheduler=observe", names=NAMES[:1])
    rack.form()
    command = "scontrol update NodeName=s1 State=DRAIN Reason=maintenance"
    rack.run("cluster", "drain", ONE, "--wait=0s")
    wait_for_text(rack.agents[ONE], command)
    slurm.run(*command.split())
    rack.run("cluster", "drain", ONE)


@pytest.mark.slow
def test_manuals_first_job_is_reported_by_account(slurm, tmp_path, capfd):
    write_program(tmp_path, "esnode simulated load all 1 --pid $$; exec sleep 600", "train.sh")
    prelude = f"set -e; export SLURM_CONF={slurm.config} ESNODE_STATE_DIR={tmp_path}/s1-state\n"
    script = prelude + bash_blocks("jobs/slurm.md")[0]
    with lone_agent(slurm, tmp_path):
        assert run_script(script, tmp_path, timeout_seconds=180) == 0

    assert re.search(r"^physics +~?0\.\d+", capfd.readouterr().out, re.MULTILINE)
