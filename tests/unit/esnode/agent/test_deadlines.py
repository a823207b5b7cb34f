"""The agent keeps the deadlines that the manual promises, measured on virtual clocks."""

import json
import pkgutil
import signal
import subprocess
import sys
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from cluster.base.ids import NodeId
from esnode.federation.peers import PeerNode
from esnode.federation.stop_notices import StopNotices
from esnode.jobs import engine_health
from esnode.jobs.process import launch
from esnode.jobs.supervisor import loop
from esnode.jobs.supervisor.attempt import Event, Step
from simulations.fleet import Fleet
from simulations.observations import view_of
from tests.support.harness.agent.agents import clean_environment

STOP_SECONDS, STOP_NOTICE_SECONDS = 2.0, 0.5


@pytest.mark.slow
def test_agent_keeps_its_deadlines_while_a_gpu_a_collector_and_the_disk_hang(tmp_path):
    command = [sys.executable, "-m", "tests.support.programs.timed_agent"]
    output = subprocess.check_output(
        command, cwd=tmp_path, env=clean_environment(tmp_path), timeout=120
    )
    seconds = json.loads(output.splitlines()[-1])

    bounds = {
        "stop": STOP_SECONDS - STOP_NOTICE_SECONDS,  # this agent has no peers to notify
        "scrape": 0.1,
        "tick_lateness": 0.1,
        "reading_age": 1.5,  # of the working GPU, which is read every second
        "stall": 4.0,  # the next read, the deadline of 2 s, and a tick
        "pause_file": 1.0,
        "pause_signal": 1.0,
    }
    assert {name: seconds[name] for name in bounds if seconds[name] > bounds[name]} == {}


async def test_silent_peers_delay_the_stop_by_half_a_second(autojump_clock):
    own, *others = (
        PeerNode(node_id=NodeId(bytes([n]) * 16), name="n", rack="r") for n in range(99)
    )

    async def ask(*request):
        await trio.sleep_forever()

    peers = SimpleNamespace(own=lambda: own, members=lambda: others, ask=ask)

    await StopNotices(None, peers).announce()

    assert trio.current_time() <= STOP_NOTICE_SECONDS


@pytest.mark.parametrize(("engine", "seconds"), [("vllm", 2), ("sglang", 25), ("tgi", 25)])
async def test_health_check_of_a_hung_server_times_out(
    autojump_clock, monkeypatch, engine, seconds
):
    timeouts = []

    async def hang(probe, **_):
        timeouts.append(probe.args[-1])
        await trio.sleep_forever()

    monkeypatch.setattr(trio.to_thread, "run_sync", hang)
    job = SimpleNamespace(id="", spec=SimpleNamespace(name="llm", engine=engine, engine_url="x"))
    seen = SimpleNamespace(is_running=True, main_pid=None, pids=(), port=None)
    health = engine_health.EngineHealth(clock=trio.current_time)

    assert "timed out" in await health.why_not_ready(SimpleNamespace(job=job, seen=seen, stage=""))
    assert timeouts == [seconds]
    assert trio.current_time() <= seconds + 2


def test_reported_round_trip_time_is_that_of_the_link():
    fleet = Fleet(2)
    fleet.network.change(delay_seconds=(0.075, 0.075))
    fleet.start_all()
    fleet.run_for(20.0)

    (member,) = view_of(fleet, fleet.nodes[0]).members

    assert 0.149 <= member.round_trip_seconds <= 0.16


class TimedSupervisor(loop.JobSupervisor):
    """The timers of the process that watches and stops a job, on a fake clock and without a real
    job.
    """

    def __init__(self, monkeypatch, **stop):
        self.now, self.fence, self.starts, self.killed_at = 0.0, 1, [], None
        monkeypatch.setattr(loop, "monotonic_seconds", lambda: self.now)
        monkeypatch.setattr(loop, "read_fence", lambda: self.fence)
        monkeypatch.setattr(loop, "start_ticks", lambda pid: 0)
        monkeypatch.setattr(loop, "is_system_stopping", lambda: False)
        restart = {"backoff_seconds": 1, "backoff_seconds_max": launch.RESTART_BACKOFF_SECONDS_MAX}
        restart |= {"policy": "always", "maximum": 100, "reset_after_seconds": 600}
        super().__init__({
            "job": "", "epoch": 1, "attempt": 1, "uid": 0, "gid": 0, "restart": restart,
            "stop": {"signal": "TERM", "grace_seconds": 10, **stop},
            "logs": {"bytes_max": 1, "files": 1}, "cgroup": {"kind": "none", "paths": []},
        })  # fmt: skip
        self.handle(Event.START)
        self.run_due_timers()

    def run_until(self, condition):
        while not condition():
            self.now += self.wait_seconds()
            self.run_due_timers()
            assert self.now < 3600

    def fork(self):
        self.starts.append(self.now)
        return 1

    def kill(self):
        self.killed_at = self.now

    def find_processes(self):
        return {}

    find_by_cgroup_and_ancestry = find_processes

    def find_by_environment(self, near):
        return {}

    def _handle_signals(self):
        """No signal arrives."""

    def persist(self):
        """Write no state file."""


def test_restart_backoff_doubles_up_to_a_minute(monkeypatch):
    supervisor = TimedSupervisor(monkeypatch)
    for _ in range(8):
        supervisor.command_exited(1)
        supervisor.handle(Event.ALL_EXITED)
        supervisor.run_until(lambda: supervisor.attempt.step is Step.STARTING)

    pauses = [after - before for before, after in pairwise(supervisor.starts)]
    assert pauses == [1, 2, 4, 8, 16, 32, 60, 60]


@pytest.mark.parametrize(("is_signalled", "seconds"), [(True, 0), (False, 2)])
def test_raised_fence_kills_at_once_on_a_signal_or_at_the_next_poll(
    monkeypatch, is_signalled, seconds
):
    supervisor = TimedSupervisor(monkeypatch)
    supervisor.fence = 2
    if is_signalled:
        supervisor.handle_signal(signal.SIGUSR1)

    supervisor.run_until(lambda: supervisor.killed_at is not None)

    assert (supervisor.attempt.reason, supervisor.killed_at) == ("fenced", seconds)


def test_job_that_ignores_its_time_limit_is_killed_after_the_grace_period(monkeypatch):
    supervisor = TimedSupervisor(monkeypatch, after_seconds=61)

    supervisor.run_until(lambda: supervisor.killed_at is not None)

    assert supervisor.killed_at == 61 + 10


@pytest.mark.parametrize(
    ("timeout", "promised_seconds"),
    [
        ("esnode.agent.api.certificate:POLL_SECONDS", 60),
        ("esnode.federation.admission:ADMISSION_SECONDS", 10),
        ("esnode.base.inputs.files:PIPE_WRITER_SECONDS", 2),
        ("esnode.jobs.cluster.queries.listing:NODE_SECONDS", 2),
        ("esnode.views.overview.deadline:PROBE_SECONDS", 2),
        ("esnode.power.node.governor:POLL_SECONDS", 0.2),
        ("esnode.control.schedulers.slurm.client:_CHECK_SECONDS", 120),
    ],
)
def test_timeout_that_other_tests_replace_or_import_is_as_documented(timeout, promised_seconds):
    assert pkgutil.resolve_name(timeout) <= promised_seconds
