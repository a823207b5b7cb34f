"""The messages about ended jobs: their text and their number."""

import contextlib
import re
from types import SimpleNamespace

import pytest
import trio

from cluster.base.structs import replace
from esnode.agent.alerts import job_notices
from esnode.agent.alerts.job_notices import latest_ends, notice_text
from esnode.jobs.model.caller import SWEEP_VARIABLE, Sweep
from esnode.jobs.model.records import Result
from esnode.model.job_states import Phase
from tests.support.builders.job_backups import stopped


def test_a_job_that_ends_twice_before_a_message_is_named_with_its_last_result():
    failed = stopped(result=Result.FAILED, ended_unix_seconds=1.0)
    succeeded = stopped(result=Result.SUCCEEDED, ended_unix_seconds=2.0)

    assert notice_text(latest_ends([succeeded, failed]), "n1") == "train of ml succeeded on n1"


class Jobs(list):
    def held(self, *phases):
        return [job for job in self if job.phase in phases]


class Chat:
    def __init__(self):
        self.messages = []

    async def deliver_some(self, notices):
        self.messages += [(trio.current_time(), notice.summary) for notice in notices]
        return len(notices), SimpleNamespace(failure="")

    def end_count(self):
        counts = (re.match(r"(\d+) jobs", text) for _, text in self.messages)
        return sum(int(count[1]) if count else 1 for count in counts)


async def end_jobs(tmp_path, monkeypatch, *, count, is_sweep):
    """End a job every two minutes, and restart the agent every 100 jobs."""
    monkeypatch.setattr(job_notices, "unix_seconds", lambda: 1e9 + trio.current_time())
    chat, started = Chat(), trio.Event()
    started.set()
    first = stopped(result=Result.SUCCEEDED)
    first = replace(first, spec=replace(first.spec, notifies=True))
    jobs = Jobs([replace(first, phase=Phase.QUEUED)] if is_sweep else [])
    work = SimpleNamespace(job_table=jobs, started=started)
    for batch in range(0, count, 100):
        notices = job_notices.JobNotices([chat], work, tmp_path, lambda: "n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(notices.run)
            for number in range(batch, min(count, batch + 100)):
                await trio.sleep(120)
                jobs.append(replace(first, id=str(number), ended_unix_seconds=1.0 + number))
                notices.job_changed(jobs[-1])
            ended_at = trio.current_time()
            if len(jobs) >= count:
                del jobs[: int(is_sweep)]
                await trio.sleep(3700)
            nursery.cancel_scope.cancel()
    return chat, ended_at


@pytest.mark.parametrize("is_sweep", [True, False])
async def test_a_user_gets_at_most_30_messages_a_day_and_every_end_is_told(
    tmp_path, monkeypatch, autojump_clock, is_sweep
):
    monkeypatch.setattr(trio.to_thread, "run_sync", _run_at_once)
    chat, ended_at = await end_jobs(tmp_path, monkeypatch, count=760, is_sweep=is_sweep)

    times = [seconds for seconds, _ in chat.messages]
    assert all(later - seconds >= 86_400 for seconds, later in zip(times, times[30:], strict=False))
    assert chat.end_count() == 760
    assert times[-1] - ended_at <= (60 if is_sweep else 3660)


class SweepNode:
    """A node with a sweep of four queued jobs."""

    def __init__(self, folder, **fields):
        first = stopped(phase=Phase.QUEUED, result=None, attempt=1, **fields)
        variables = ((SWEEP_VARIABLE, str(Sweep("0" * 16, 4))),)
        spec = replace(first.spec, notifies=True, environment=variables)
        self.jobs = Jobs(
            replace(first, id=str(one), spec=replace(spec, name=f"lr-{one + 1}"))
            for one in range(4)
        )
        self.chat = Chat()
        self.remote_results = None
        self._folder = folder

    async def results_elsewhere(self, jobs):
        return self.remote_results

    @contextlib.asynccontextmanager
    async def running(self):
        started = trio.Event()
        started.set()
        deps = SimpleNamespace(cluster=self)
        work = SimpleNamespace(job_table=self.jobs, started=started, deps=deps)
        self._notices = job_notices.JobNotices([self.chat], work, self._folder, lambda: "n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._notices.run)
            yield
            await trio.sleep(600)
            nursery.cancel_scope.cancel()

    async def end(self, number, result, **fields):
        await trio.sleep(600)
        fields |= {"phase": Phase.ENDED, "ended_unix_seconds": trio.current_time()}
        self.jobs[number] = replace(self.jobs[number], result=result, **fields)
        self._notices.job_changed(self.jobs[number])

    def texts(self):
        return [text for _, text in self.chat.messages]


@pytest.fixture
def without_threads(monkeypatch):
    monkeypatch.setattr(trio.to_thread, "run_sync", _run_at_once)


async def test_sweep_sends_its_failures_at_once_and_one_summary(
    tmp_path, without_threads, autojump_clock
):
    node = SweepNode(tmp_path)
    async with node.running():
        await node.end(0, Result.SUCCEEDED)
        await node.end(1, Result.FAILED)
        await node.end(2, Result.SUCCEEDED)
        assert [text.partition(" on ")[0] for text in node.texts()] == ["lr-2 of ml failed"]
        node.jobs[3] = replace(node.jobs[3], phase=Phase.GONE)
    async with node.running():
        await trio.sleep(600)
        assert len(node.texts()) == 1
        node.remote_results = ["succeeded"]
    async with node.running():
        await node.end(1, Result.SUCCEEDED, resumes_count=1)

    assert node.texts()[1:] == [
        "Sweep lr of ml has ended. Of its 4 jobs, 3 succeeded, 1 failed",
        "lr-2 of ml succeeded on n1",
    ]


async def test_other_node_leaves_a_sweep_s_successes_to_its_origin(
    tmp_path, without_threads, autojump_clock
):
    node = SweepNode(tmp_path, from_node="ab" * 16, came_epoch=2)
    async with node.running():
        for number in range(4):
            await node.end(number, Result.SUCCEEDED)

    assert node.texts() == []


async def test_cancelled_sweep_sends_nothing(tmp_path, without_threads, autojump_clock):
    node = SweepNode(tmp_path)
    async with node.running():
        for number in range(4):
            await node.end(number, Result.STOPPED, is_final=True)

    assert node.texts() == []


async def _run_at_once(function, *arguments, **options):
    """A thread would let the fake clock run ahead."""
    return function(*arguments)
