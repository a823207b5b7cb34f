"""Tests the code that lists, drains and migrates Slurm jobs, against a real Slurm.

The tests cover unusual jobs, an administrator's own drains, and crashes of the agent.
"""

import sys

import pytest
import trio

from cluster.migration.causes import Cause
from esnode.base.clock import unix_seconds
from esnode.config import Config
from esnode.control.schedulers.model import Headroom, Migration, Reason, SchedulerError, Step
from esnode.control.schedulers.slurm.backend import SlurmBackend
from esnode.control.schedulers.slurm.client import SlurmClient
from esnode.control.schedulers.slurm.records import NodeRecord, expand
from esnode.control.schedulers.slurm.requeue import Requeuer
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.third_party.slurm import slurm_cluster

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("slurm-backend")]
HEAT = Reason(Cause.HEAT, 'GPU 0 is "hot"\nState=DOWN')


class Crash(Exception):
    pass


class Client(SlurmClient):
    """A Slurm client that records commands, and can crash right after a write."""

    def __init__(self, slurm, crash_after=None):
        super().__init__(None, slurm.environment | {"SQUEUE_USERS": "nobody"})
        self.programs, self.writes, self.crash_after = [], 0, crash_after
        self.commands = []

    async def run(self, program, *arguments):
        output = await super().run(program, *arguments)
        self.programs.append(program)
        self.commands.append(" ".join((program, *arguments)))
        if program == "scancel" or arguments[0] in ("update", "requeuehold", "release"):
            self.writes += 1
            if self.writes == self.crash_after:
                raise Crash
        return output


@pytest.fixture(scope="module")
def cluster():
    with slurm_cluster() as slurm:
        yield slurm


@pytest.fixture
def slurm(cluster):
    cluster.reset()
    return cluster


@pytest.fixture
def connect(slurm, tmp_path):
    async def connect(node="s1", client=None, **settings):
        config = Config(slurm_node_name=node, **settings)
        backend = SlurmBackend(
            client or Client(slurm), config, tmp_path, agent_count=lambda: 1, audit=None
        )
        await backend.read_node()
        return backend

    return connect


def begin(job, to=""):
    times = {"began_unix_seconds": unix_seconds(), "expires_unix_seconds": unix_seconds() + 600}
    return Migration(job=job, attempt="0", reason=HEAT, to=to, **times)


async def drive(backend, migration, until=None, blocked=""):
    """Advance a migration, and return the last state that an agent would have persisted."""
    with trio.fail_after(90):
        while migration.is_active and migration.step is not until:
            try:
                migration = await backend.advance(migration, unix_seconds(), blocked)
            except Crash:
                break
            await trio.sleep(0.5 if migration.step is Step.STARTING else 0.02)
    return migration


async def recover(slurm, after_seconds):
    peer = NodeRecord(name="s2", state="idle", weight=1, cpus="")
    return await Requeuer(Client(slurm), peer).recover_expired(unix_seconds() + after_seconds)


async def test_every_kind_of_job_is_listed_with_its_obstacle(slurm, connect):
    hostile = "a|b\n     Nodes=s1 CPU_IDs=0 Mem=0 GRES=gpu:1(IDX:0)\nJobId=9 %j \x1b[2J"
    plain = slurm.submit("--gpus=1", "--comment=mine; esnode:migrate")
    forged = slurm.submit("--gres=gpu:1", f"--job-name={hostile}", "--comment=\n\n|")
    held = slurm.submit()
    slurm.run("scontrol", "hold", held)
    expected = {
        held: "has a hold",
        slurm.submit("--no-requeue"): "--requeue",
        slurm.submit("--nodelist=s1"): "--nodelist",
        slurm.submit("--comment=esnode:signal=KILL"): "must be one of",
        slurm.submit("--nodelist=s1", ":", "-n1") + "+0": "heterogeneous",
    }
    shell = await trio.lowlevel.open_process(
        ["srun", "-Jshell", "-ws1", "sleep", "600"], env=slurm.environment
    )
    try:
        wait_until(lambda: slurm.run("squeue", "-hnshell", "-tR"), seconds=30, why="srun")
        expected[slurm.run("squeue", "-hnshell", "-o%i")] = "interactive"
        jobs = {job.id: job for job in await (await connect()).read_jobs(frozenset())}
    finally:
        shell.terminate()
        await shell.wait()

    assert all(text in jobs[job].obstacle for job, text in expected.items()), jobs
    assert (jobs[plain].gpu_indices, jobs[plain].opt_in, jobs[plain].obstacle) == ((0,), True, "")
    assert (jobs[forged].name, jobs[forged].gpu_count, jobs[forged].opt_in) == (hostile, None, None)


async def test_a_steady_node_costs_one_sinfo_per_poll(slurm, connect):
    slurm.submit()
    slurm.run("sinfo")  # only a query for all nodes updates the CPU counts
    for node in ("s1", "s2"):
        backend = await connect(node, client := Client(slurm))
        await backend.read_jobs(frozenset())
        client.programs.clear()
        for _ in range(3):
            await backend.read_node()
            await backend.read_jobs(frozenset())
        assert client.programs == ["sinfo"] * 3


@pytest.mark.parametrize("state", ["DRAIN", "DOWN"])
@pytest.mark.parametrize("is_ours_first", [False, True])
async def test_an_administrators_drain_is_never_undone(slurm, connect, state, is_ours_first):
    backend = await connect()
    if is_ours_first:
        await backend.set_drain(HEAT)
        assert (await backend.read_node()).drain == "overheating"
    slurm.update("NodeName=s1", f"State={state}", "Reason=bad DIMM")
    await backend.set_drain(HEAT)
    await backend.set_drain(None)
    assert state.lower() in slurm.node("s1", "StateComplete")
    assert slurm.node("s1", "Reason") == "bad DIMM"


async def test_undoing_a_drain_spares_running_jobs(slurm, connect):
    job, backend = slurm.submit(), await connect()
    await backend.set_drain(HEAT)
    await backend.set_drain(None)
    assert "drain" not in slurm.node("s1", "StateComplete")
    assert not (await backend.read_node()).is_drained
    assert slurm.job(job, "State") == "RUNNING"


async def test_running_jobs_are_read_without_listing_the_queue(slurm, connect):
    jobs = [slurm.submit("--gres=gpu:1", "-ws1"), slurm.submit("-ws1")]
    task = slurm.run(
        "sbatch", "--parsable", "--array=4", "-ws1", "--wrap=sleep 600", cwd=slurm.folder
    )
    jobs.append(f"{task}_4")
    client = Client(slurm)
    with trio.fail_after(60):
        while len(await client.local_job_numbers("s1")) < len(jobs):  # noqa: ASYNC110
            await trio.sleep(0.2)

    listed = await (await connect(client=client)).read_jobs(frozenset())

    assert [job.id for job in listed] == jobs
    assert not any("--nodelist" in command for command in client.commands)


async def test_job_is_matched_by_its_sluid_in_a_release_that_has_one(slurm, connect):
    """A job is found by its SLUID, the unique job ID of newer Slurm releases.

    Slurm 22.05 has none, so the test imitates it with the Name column.
    """
    sluid = "sEKNKTV3WPV500"

    class NewerClient(Client):
        async def run(self, program, *arguments):
            if arguments == ("--version",):
                return "slurm 26.05.3"
            words = (word.replace(",SLUID:", ",Name:") for word in arguments)
            return await super().run(program, *words)

    slurm.submit("--gres=gpu:1", f"--job-name={sluid}")
    backend = await connect(client=NewerClient(slurm))

    (by_number,) = await backend.read_jobs(frozenset())
    (by_sluid,) = await backend.read_jobs(frozenset({sluid}))

    assert (by_number.cgroup_id, by_sluid.cgroup_id) == (by_number.id, sluid)


async def test_failed_health_check_hands_the_drain_to_an_administrator(slurm, connect):
    backend = await connect(slurm_undrain_check="/bin/true")
    await backend.set_drain(HEAT)
    await backend.set_drain(None)
    assert not (await backend.read_node()).is_drained

    backend = await connect(slurm_undrain_check="/bin/false")
    await backend.set_drain(HEAT)
    with pytest.raises(SchedulerError, match="exited with 1"):
        await backend.set_drain(None)

    assert "Health check exited with 1" in (await backend.read_node()).foreign_drain


@pytest.mark.parametrize(("setting", "weight"), [("auto", "10"), ("on", "12")])
async def test_weights_are_off_by_default_under_a_topology(tmp_path, setting, weight):
    topology = {"topology.conf": "SwitchName=leaf Nodes=s1\n"}
    with slurm_cluster("TopologyPlugin=topology/tree", nodes=["s1"], files=topology) as slurm:
        config = Config(slurm_node_name="s1", slurm_headroom_weights=setting)
        backend = SlurmBackend(Client(slurm), config, tmp_path, agent_count=lambda: 1, audit=None)

        await backend.set_headroom(Headroom.NONE)

        assert slurm.node("s1", "Weight") == weight
        await backend.read_node()
        assert backend.shows_headroom(Headroom.NONE)


async def test_the_sites_weight_survives_crashes_and_changes(slurm, connect):
    async def weight_after(headroom):
        await (await connect()).set_headroom(headroom)
        return slurm.node("s1", "Weight")

    with pytest.raises(Crash):
        await (await connect(client=Client(slurm, crash_after=1))).set_headroom(Headroom.NONE)
    assert await weight_after(Headroom.LOW) == "11"
    assert await weight_after(None) == "10"
    assert await weight_after(Headroom.NONE) == "12"
    slurm.update("NodeName=s1", "Weight=500")
    assert await weight_after(Headroom.NONE) == "502"
    assert await weight_after(None) == "500"


@pytest.mark.parametrize("comes_back", [True, False])
async def test_no_crash_leaves_a_job_held(slurm, connect, comes_back):
    """An agent that crashes while it migrates a Slurm job never leaves that job in Slurm's held
    state.

    The test migrates eight tasks of a job array, and crashes each after a different change to
    Slurm. A ninth task must stay untouched.
    """
    array = slurm.submit("--array=0-8", "--exclude=s2")
    slurm.update(f"JobId={array}", 'AdminComment={"site": 1}')
    saved = []
    for writes in range(1, 9):
        backend = await connect(client=Client(slurm, crash_after=writes))
        saved.append(await drive(backend, begin(f"{array}_{writes}", "s3"), Step.STARTING))
        assert saved[-1].step is not Step.STARTING

    if comes_back:
        backend = await connect()
        for migration in [await drive(backend, one, Step.STARTING) for one in saved]:
            assert (await drive(backend, migration)).detail == "restarted on s3"
        assert sorted(slurm.job(array, "RestartCnt").split()) == ["0"] + ["1"] * 8
    else:
        assert await recover(slurm, after_seconds=0) == []
        recovered = await recover(slurm, after_seconds=700)
        assert {f"{array}_{writes}" for writes in range(3, 7)} <= set(recovered)
        for job in recovered:
            assert slurm.run("squeue", "-hj", job, "-o%x|%n") == "s2|"
            assert slurm.job(job, "admin_comment") == '{"site": 1}'
        assert "0" not in slurm.job(array, "PriorityLong").split()


async def test_only_one_node_of_a_job_migrates_it(slurm, connect):
    job = slurm.submit("--nodes=2")
    first, second = await connect("s1"), await connect("s2")
    overtaken = await drive(first, begin(job), Step.SIGNALLING)
    assert (await drive(second, begin(job))).detail == "node s1 is migrating the job"
    slurm.update(f"JobId={job}", "AdminComment=")  # as if both had read before either wrote
    winner = await drive(second, begin(job), Step.SIGNALLING)
    assert (await drive(first, overtaken)).detail == "node s2 is migrating the job"
    assert (await drive(second, winner)).detail == "restarted on s[1,3]"
    assert slurm.job(job, "RestartCnt") == "1"


@pytest.mark.parametrize(
    ("command", "step"),
    [("hold", Step.CHECKPOINTING), ("requeuehold", Step.CHECKPOINTING), ("hold", Step.STARTING)],
)
async def test_an_administrators_hold_is_never_released(slurm, connect, command, step):
    job, backend = slurm.submit("--exclude=s[2-3]"), await connect()
    await backend.set_drain(HEAT)
    await backend.read_node()
    migration = await drive(backend, begin(job), step)
    slurm.run("scontrol", command, job)
    assert "hold" in (await drive(backend, migration)).detail
    await recover(slurm, after_seconds=700)
    assert slurm.job(job, "PriorityLong") == "0"


@pytest.mark.parametrize(("step", "restarts"), [(Step.CHECKPOINTING, "0"), (Step.STOPPING, "1")])
async def test_a_pause_spares_a_running_job_and_releases_a_held_one(slurm, connect, step, restarts):
    job, backend = slurm.submit(), await connect()
    await drive(backend, await drive(backend, begin(job), step), Step.STARTING, blocked="paused")
    assert slurm.job(job, "RestartCnt") == restarts
    assert slurm.job(job, "PriorityLong") != "0"


def submit_with_trap(slurm, handler, option=""):
    """Submit a job with a signal trap. It finishes by itself once its file is removed."""
    script = f"trap {handler} USR1; touch $SLURM_JOB_ID; while ls $SLURM_JOB_ID; do sleep 0.1; done"
    job = slurm.submit(f"--comment=esnode:migrate {option}", script=script)
    wait_until((slurm.folder / job).exists, seconds=30, why="the handler")
    return job


@pytest.mark.parametrize(
    ("handler", "option", "blocked", "restarts"),
    [
        ("-", "", "", "1"),
        ("'exit 0'", "", "", "1"),
        ("'sleep 1; exit 3'", "", "paused", "1"),
        ("'scontrol requeue $SLURM_JOB_ID'", "", "", "1"),
        ("'exit 0'", "esnode:exit0=complete", "", "0"),
        ("'scancel $SLURM_JOB_ID'", "", "", "0"),
    ],
)
async def test_job_exiting_on_the_signal_is_requeued_unless_done_or_cancelled(
    slurm, connect, handler, option, blocked, restarts
):
    job, backend = submit_with_trap(slurm, handler, option), await connect()
    signalled = await drive(backend, begin(job), Step.CHECKPOINTING)
    await drive(backend, signalled, Step.STARTING, blocked)
    assert slurm.job(job, "RestartCnt") == restarts


@pytest.mark.parametrize(
    ("writes", "seconds_left", "restarts"),
    [(1, 600, "0"), (3, 600, "1"), (3, -600, "0")],
    ids=["never-signalled", "signalled", "signalled-long-ago"],
)
async def test_job_ending_during_agent_crash_is_requeued_only_if_just_signalled(
    slurm, connect, writes, seconds_left, restarts
):
    job = submit_with_trap(slurm, "true")
    saved = await drive(await connect(client=Client(slurm, crash_after=writes)), begin(job))
    (slurm.folder / job).unlink()
    wait_until(lambda: slurm.job(job, "State") == "COMPLETED", seconds=30, why="the end")
    saved = saved.at(Step.SIGNALLING, expires_unix_seconds=unix_seconds() + seconds_left)
    await drive(await connect(), saved, Step.STARTING)
    assert slurm.job(job, "RestartCnt") == restarts


async def test_a_claim_whose_reply_was_lost_does_not_block_the_next_attempt(slurm, connect):
    job = slurm.submit()
    await drive(await connect(client=Client(slurm, crash_after=1)), begin(job))
    assert (await drive(await connect(), begin(job), Step.STARTING)).detail == "released"


@pytest.mark.parametrize("is_array", [False, True])
async def test_a_program_under_srun_gets_the_signal(slurm, connect, tmp_path, is_array):
    (tmp_path / "fit.py").write_text(
        "import signal, time\n"
        "signal.signal(signal.SIGUSR2, lambda *_: open('saved', 'w'))\n"
        "open('ready', 'w')\n"
        "time.sleep(600)\n"
    )
    script = f"#SBATCH --signal=USR2@60 --chdir={tmp_path}\nsrun {sys.executable} fit.py"
    job = slurm.submit("--comment=esnode:migrate", *["--array=4"] * is_array, script=script)
    wait_until((tmp_path / "ready").exists, seconds=30, why="the handler")
    await drive(await connect(), begin(job + "_4" * is_array), Step.CHECKPOINTING)
    wait_until((tmp_path / "saved").exists, seconds=20, why="the checkpoint")
    assert slurm.job(job, "State") == "RUNNING"


async def test_a_successor_with_the_same_allocation_is_listed_at_once(slurm, connect):
    backend = await connect()
    for _ in range(2):
        slurm.cancel_all()
        job = slurm.submit("--gres=gpu:2")
        slurm.run("sinfo")
        await backend.read_node()
        assert [one.id for one in await backend.read_jobs(frozenset())] == [job]


async def test_a_job_without_a_destination_is_not_stopped(slurm, connect):
    slurm.submit("--gres=gpu:2")
    slurm.submit("--gres=gpu:1", "--nodelist=s2")
    backend = await connect()
    (job,) = await backend.read_jobs(frozenset())
    assert await backend.check_migration(job, None) == "s3"
    slurm.update("NodeName=s3", "State=DRAIN", "Reason=test")
    with pytest.raises(SchedulerError, match="no other node of partition batch has room"):
        await backend.check_migration(job, None)


@pytest.mark.parametrize("node", [None, "typo"])
async def test_an_ambiguous_or_unknown_node_names_the_setting(connect, node):
    with pytest.raises(SchedulerError, match="set slurm_node_name"):
        await connect(node)


@pytest.mark.parametrize("hosts", ["a", "n[08-11,7],login,g-[9-10]", "r[1-2]n[001-003]"])
def test_host_lists_expand_as_in_slurm(cluster, hosts):
    assert expand(hosts) == cluster.run("scontrol", "show", "hostnames", hosts).split()
