"""A GPU is shown as free exactly if the scheduler would start a job on it."""

import math
import random

import pytest

from cluster.base.structs import replace
from cluster.status.work import GpuCounts, WorkDigest, add_work, decode_work, encode_work
from esnode.jobs.placement.rules.availability import availability_by_gpu
from esnode.jobs.placement.rules.filters import GIB, apply_allocation, fit
from esnode.jobs.placement.rules.machine import GpuShare, PowerCapacity
from esnode.model.coded_reasons import WhyCode, without_names
from tests.support.builders.placing_places import gpu, machine, need

CASES = {
    "free": [{}, {"utilization_ratio": 0.02}],
    "in_use": [
        {"holders": ("job",)},
        {"foreign": "python (pid 7)", "utilization_ratio": 0.02},
        {"memory_used_bytes": 20 * GIB},
    ],
    "reserved": [{"holders": ("wide",), "is_set_aside": True}],
    "closed": [
        {"is_up": False},
        {"margin_celsius": 2.0},
        {"is_taking_work": False, "away_reason": "MIG mode is enabled"},
        {"memory_used_bytes": None, "utilization_ratio": None},
    ],
}
KINDS = [(state, values) for state, cases in CASES.items() for values in cases]


@pytest.mark.parametrize("seed", range(20))
def test_free_gpus_are_those_that_jobs_get(seed):
    kinds = random.Random(seed).choices(KINDS, k=8)
    node = machine(places=[gpu(index, **values) for index, (_, values) in enumerate(kinds)])

    assessed = availability_by_gpu(node, None)

    assert [one.state for one in assessed.values()] == [state for state, _ in kinds]
    assert all(one.reason for one in assessed.values() if one.state in ("closed", "reserved"))
    taken = set()
    while (fitted := fit(request := need(f"job{len(taken)}"), node)).packing:
        taken.add(fitted.packing.gpus[0].uuid)
        node = apply_allocation(request, node, fitted, 0.0)
    assert taken == {uuid for uuid, one in assessed.items() if one.state == "free"}


def test_closed_node_and_a_lack_of_power_close_only_the_idle_gpus():
    node = machine(places=[gpu(0), gpu(1, holders=("job",))])
    starved = replace(node, power=PowerCapacity(draw_watts=900.0, obtainable_watts=800.0))

    for assessed in (availability_by_gpu(node, "drained"), availability_by_gpu(starved, None)):
        assert [one.state for one in assessed.values()] == ["closed", "in_use"]


def test_counts_survive_gossip_and_one_older_agent_makes_the_sum_unknown():
    work = WorkDigest(gpus=GpuCounts(free=1, in_use=2, reserved=3, closed=4, runs_all_users=True))

    assert decode_work(encode_work(work)) == work
    assert add_work([work, work]).gpus.closed == 8
    assert add_work([work, WorkDigest()]).gpus is None
    assert decode_work((*encode_work(work)[:-1], (1, -2, 3, 4, True))).gpus is None


def test_shared_gpu_shows_its_real_room_while_a_job_waits_for_it():
    share = GpuShare(job="a", user="ada", declared_bytes=20 * GIB)
    shared = gpu(0, holders=("a",), shares=(share,), reports_process_memory=True)
    node = machine(places=[shared])

    (alone,) = availability_by_gpu(node, None).values()
    (claimed,) = availability_by_gpu(node, None, {shared.uuid: math.inf}).values()
    (closed,) = availability_by_gpu(node, "drained").values()

    assert claimed.shared_left_bytes == alone.shared_left_bytes > 50 * GIB
    assert (alone.is_room_claimed, claimed.is_room_claimed) == (False, True)
    assert closed.shared_left_bytes == 0


@pytest.mark.parametrize(
    ("values", "public_text"),
    [
        ({"is_up": False}, "the GPU is not responding"),
        ({"is_taking_work": False, "away_reason": "for ada"}, WhyCode.GPU_EXCLUDED.meaning),
        ({"holders": ("a",), "holder_name": "ada", "is_set_aside": True}, "reserved for (hidden)"),
    ],
)
def test_reason_loses_only_its_names_for_a_caller_who_may_not_see_them(values, public_text):
    (assessed,) = availability_by_gpu(machine(places=[gpu(0, **values)]), None).values()

    assert without_names(assessed.why.code, dict(assessed.why.fields)).text == public_text
