"""Matching many patterns against many jobs leaves the agent's loop free, and has a limit."""

import itertools
import json
import threading
from types import SimpleNamespace

import pytest

from cluster.base.errors import PeerFault
from cluster.base.structs import replace
from esnode.agent.api.routes import job_changes
from esnode.jobs.cluster.queries import finding, matching
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model import name_patterns
from esnode.jobs.model.job_query import JobQuery
from tests.support.builders.job_backups import SPEC, job

RANGES = "lr-[10-12] lr-[20-21]"


class Table(dict):
    def __iter__(self):
        return iter(self.values())


@pytest.fixture
def work(monkeypatch):
    async def set_priorities(job_ids, priority):
        return job_ids

    monkeypatch.setattr(finding, "_describe", lambda work, job: job.name)
    jobs = (job(replace(SPEC, name=f"lr-{number}"), id=f"{number:026}") for number in range(30))
    table = Table({one.id: one for one in jobs})
    return SimpleNamespace(job_table=table, set_priorities=set_priorities)


@pytest.fixture
def threads(monkeypatch):
    """The threads that have matched a name against a pattern."""
    threads = set()
    fnmatchcase = name_patterns.fnmatchcase

    def note(name, pattern):
        threads.add(threading.current_thread())
        return fnmatchcase(name, pattern)

    monkeypatch.setattr(name_patterns, "fnmatchcase", note)
    return threads


async def test_a_query_is_matched_off_the_loop(work, threads):
    names = await finding.own_records(work, JobQuery(words=RANGES))

    assert names == ["lr-10", "lr-11", "lr-12", "lr-20", "lr-21"]
    assert threads
    assert threading.current_thread() not in threads


async def test_a_change_of_many_jobs_is_matched_off_the_loop(work, threads, monkeypatch):
    async def body():
        return json.dumps({"names": RANGES.split(), "priority": 1}).encode()

    monkeypatch.setattr(job_changes, "set_subject", lambda *_: None)
    answer = await job_changes.change_many(SimpleNamespace(body=body), work, job().owner, "ml")

    assert list(map(int, answer["changed"])) == [10, 11, 12, 20, 21]
    assert threads
    assert threading.current_thread() not in threads


async def test_a_job_that_is_forgotten_during_the_matching_is_left_out(work, monkeypatch):
    def forget_job():
        work.job_table.pop(f"{11:026}", None)
        return 0.0

    monkeypatch.setattr(matching, "monotonic_seconds", forget_job)

    assert await finding.own_records(work, JobQuery(words="lr-[10-12]")) == ["lr-10", "lr-12"]


async def test_matching_that_takes_too_long_is_refused(work, monkeypatch):
    monkeypatch.setattr(matching, "monotonic_seconds", itertools.count().__next__)

    with pytest.raises(JobRefused, match="fewer patterns"):
        await finding.own_records(work, JobQuery(words=RANGES))
    with pytest.raises(PeerFault, match="fewer patterns"):
        await finding.answer_find(work, None, JobQuery(words=RANGES))
    assert await finding.own_records(work, JobQuery(words="lr-3")) == ["lr-3"]
