"""What a GPU's readings mean for the jobs that would share it."""

import pytest

from cluster.base.structs import replace
from esnode.jobs.placement.machine import NodeName, PowerHeadroom, machine_of
from esnode.jobs.placement.rules.decide import Placed, decide
from esnode.jobs.placement.rules.preemption import PreemptionHistory
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.host import MemoryReading
from tests.support.builders.gpu_machines import gpu, machine

GB = 10**9


def place_five(snapshot, declared_bytes=10 * GB, users=("ada",) * 5):
    node = machine_of(snapshot, (), PowerHeadroom(), {}, NodeName())
    requests = [
        ResourceRequest(
            job=name, user=user, gpu_count=1, gpu_memory_bytes=declared_bytes, is_shared=True
        )
        for name, user in zip("abcde", users, strict=True)
    ]
    decisions = decide(requests, [node], PreemptionHistory(), 0.0)
    return sum(isinstance(decision, Placed) for decision in decisions)


@pytest.mark.parametrize(
    ("mode", "count"), [("DEFAULT", 5), (None, 5), ("EXCLUSIVE_PROCESS", 1), ("PROHIBITED", 0)]
)
def test_the_compute_mode_limits_the_jobs(mode, count):
    assert place_five(machine(gpu(0, compute_mode=mode))) == count


def test_an_mps_server_admits_many_jobs_in_the_exclusive_mode():
    server = GpuProcess(pid=7, kind="compute", name="nvidia-cuda-mps", memory_used_bytes=30 * 2**20)

    assert place_five(machine(gpu(0, compute_mode="EXCLUSIVE_PROCESS", processes=(server,)))) == 5


@pytest.mark.parametrize("mode", ["DEFAULT", "EXCLUSIVE_PROCESS"])
def test_under_mps_a_job_joins_only_the_jobs_of_its_own_user(mode):
    server = GpuProcess(pid=7, kind="compute", name="nvidia-cuda-mps", memory_used_bytes=30 * 2**20)
    users = "ada", "bob", "ada", "bob", "ada"

    assert place_five(machine(gpu(0, compute_mode=mode, processes=(server,))), users=users) == 3
    assert place_five(machine(gpu(0)), users=users) == 5


@pytest.mark.parametrize(("available_gb", "count"), [(120, 3), (70, 2)])
def test_a_gb10_shares_the_memory_that_the_host_has_left(available_gb, count):
    state = gpu(0, memory_total_bytes=None, memory_used_bytes=None)
    identity = replace(state.reading.identity, name="NVIDIA GB10")
    state = replace(state, reading=replace(state.reading, identity=identity))
    memory = MemoryReading(total_bytes=128 * GB, available_bytes=available_gb * GB)

    assert place_five(replace(machine(state), memory=memory), 30 * GB) == count
