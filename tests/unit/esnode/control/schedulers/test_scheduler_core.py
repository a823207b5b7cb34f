"""Tests the agent's decisions about Slurm and Kubernetes jobs, such as when to move one off a hot
GPU.

Also tests that a rack's nodes, which have no leader, never drain too many of themselves at once.
"""

import random
from contextlib import suppress
from types import SimpleNamespace

import msgspec
import pytest
import trio

from cluster.base.codec import decode_document
from cluster.base.structs import replace
from cluster.migration.causes import Cause
from esnode.base.inputs.errors import BadValue
from esnode.config import KEYS, Config
from esnode.config.scheduler_keys import foreign_job_classes
from esnode.control.schedulers import decisions
from esnode.control.schedulers.decisions import Conditions
from esnode.control.schedulers.migrator import Migrator
from esnode.control.schedulers.model import SchedulerError
from esnode.control.schedulers.rack import NodeReport, RackCoordinator
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.listing_wire import ListedJob, merge_job_lists
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.model.readings.thermal_severity import ThermalLevel
from tests.support.builders.calls import decode_job_list, encode_job_list


def job(**fields):
    return SchedulerJob(id="1", attempt="0", cgroup_id="1", name="train", user="ada", **fields)


def test_a_node_takes_the_priority_of_its_most_important_job():
    priorities = {"qos:low": 3, "partition:urgent": 0}
    low = job(classes=("qos:low", "partition:urgent"))
    assert decisions.power_class([], priorities, 1) == (1, "")
    assert decisions.power_class([low], priorities, 1) == (3, "")
    assert decisions.power_class([low, job()], priorities, 1) == (1, "")


def test_an_important_job_is_not_capped_with_the_gang_of_a_lesser_one():
    jobs = [job(classes=("qos:high",)), job(gang="7")]
    assert decisions.power_class(jobs, {"qos:high": 0}, 3) == (0, "")


def test_gangs_with_a_long_common_prefix_stay_apart():
    gangs = {decisions.power_class([job(gang="x" * 60 + end)], {}, 1)[1][:40] for end in "ab"}
    assert len(gangs) == 2


def test_a_warm_gpu_prolongs_a_drain_and_never_starts_one():
    assert decisions.drain_reason(Conditions(is_cool=False), "") is None
    assert decisions.drain_reason(Conditions(is_cool=False), Cause.HEAT).cause is Cause.HEAT
    assert decisions.drain_reason(Conditions(), Cause.HEAT) is None


@pytest.mark.parametrize(
    ("gpus", "count", "moves"),
    [("a", 1, True), ("b", 1, False), ("", 7, False), ("", 8, True), ("", None, False)],
)
def test_only_a_job_that_certainly_uses_the_hot_gpu_moves(gpus, count, moves):
    conditions = Conditions(hot={"a": "hot"}, gpu_count=8)
    assert bool(decisions.migration_reason(job(gpu_count=count), list(gpus), conditions)) is moves


def test_a_job_can_opt_out_of_the_sites_choice():
    site = ("partition:batch",)
    assert decisions.is_opted_in(job(classes=site), site)
    assert not decisions.is_opted_in(job(classes=site, opt_in=False), site)
    assert not decisions.is_opted_in(job(), site)


@pytest.mark.parametrize(("size", "ratio", "limit"), [(3, 0.25, 1), (100, 0.29, 29), (8, 0, 0)])
def test_drain_limit_follows_rack_size_and_ratio(size, ratio, limit):
    assert decisions.drain_limit(size, ratio) == limit


class Agent:
    """A member of a rack whose requests are delayed and sometimes lost."""

    def __init__(self, rack, number, rng):
        self.rack, self.rng, self.is_drained = rack, rng, False
        self.peer = PeerNode(node_id=number, name=str(number), rack="r01")
        self.coordinator = RackCoordinator(self, 0.25)
        self.name_of, self.why_not_now, self.has_others = str, str, lambda: True

    def own(self):
        return self.peer

    def others(self):
        return [agent.peer for agent in self.rack if agent is not self]

    async def ask(self, number, kind, body):
        await trio.sleep(self.rng.random() / 10)
        counts = self.rack[number].is_drained or self.rack[number].coordinator.is_claiming
        await trio.sleep(self.rng.random() / 10)
        if self.rng.random() < 0.05:
            raise PeerRequestFailed("lost")
        report = NodeReport(name="", counts_as_drained=counts, has_spare_power=False)
        return msgspec.json.encode(report)

    async def overheat(self):
        for _ in range(4):
            with suppress(SchedulerError):
                async with self.coordinator.claim():
                    await trio.sleep(self.rng.random())
                    self.is_drained = True
            await trio.sleep(self.rng.uniform(21, 36))


@pytest.mark.parametrize("seed", range(5))
async def test_a_rack_that_overheats_at_once_drains_exactly_its_limit(seed, autojump_clock):
    rack, rng = [], random.Random(seed)
    rack += [Agent(rack, number, rng) for number in range(8)]
    async with trio.open_nursery() as nursery:
        for agent in rack:
            nursery.start_soon(agent.overheat)
    assert sum(agent.is_drained for agent in rack) == 2


@pytest.mark.parametrize("value", [{"qos:High": 0}, {"QOS: High": "0"}, " qos:High = 0,"])
def test_priority_spellings_are_normalized(value):
    assert KEYS["scheduler_priorities"].parse(value) == (("qos:high", "0"),)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("scheduler_priorities", bad) for bad in ("a=0", "qos:a=4", "qos:a=0,QOS:a=1", [1])),
        *(("slurm_node_name", bad) for bad in ("n[1-4]", "a,b", "all", "-x")),
        ("scheduler_migrate", ["partition:"]),
    ],
)
def test_bad_settings_are_refused(key, value):
    with pytest.raises(BadValue):
        KEYS[key].parse(value)


def test_a_class_of_the_other_scheduler_is_refused():
    (error,) = foreign_job_classes(Config(scheduler="slurm", scheduler_migrate=("namespace:a",)))
    assert "use qos or partition" in error


def test_scheduler_jobs_travel_where_older_agents_ignore_them():
    row = ListedJob(
        job="team/pod", epoch=1, phase="running", state="running", name="pod", user="team", why="",
        priority=0, gpu_count=8, submitted_unix_seconds=None, started_unix_seconds=1,
        ended_unix_seconds=None, scheduler="kubernetes", energy_joules=2**40,
    )  # fmt: skip
    data = encode_job_list([row], 0)
    assert decode_document(data)[:3] == (1, (), 0)
    assert decode_job_list(data) == ([row], 0)
    assert len(merge_job_lists({"a": [row], "b": [replace(row, energy_joules=1)]})) == 2


def test_critical_gpu_lifts_the_cooldown_for_heat(tmp_path):
    decision = SimpleNamespace(level=ThermalLevel.SEVERE)
    monitor = SimpleNamespace(heat=SimpleNamespace(decisions=[decision]))
    migrator = Migrator(
        SimpleNamespace(config=Config(), folder=tmp_path, monitor=monitor, blocked=lambda: "")
    )
    job = SchedulerJob(id="a/b", attempt="1", cgroup_id="1", name="b", user="a", opt_in=True)
    with pytest.raises(SchedulerError, match="started recently"):
        migrator.check(job, Cause.HEAT)

    decision.level = ThermalLevel.CRITICAL

    migrator.check(job, Cause.HEAT)
