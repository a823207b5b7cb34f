"""Tests how the agent maps the GPUs that a scheduler has allocated to a job onto the driver's
indexes.
"""

from dataclasses import replace

import pytest

from esnode.control.schedulers.jobs import JobTable
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.model.readings.gpu_detail import ComputeInstance, GpuDetail, GpuInstance
from esnode.model.readings.snapshot import GpuJob, GpuJobs, GpuState, Snapshot
from tests.support.builders.samples import bare_gpu


def gpu(index, minor, instance_count=0):
    reading = bare_gpu(index)
    identity = replace(reading.identity, uuid=str(index), minor_number=minor)
    compute = ComputeInstance(compute_instance=0, uuid="", profile="")
    instances = (GpuInstance(gpu_instance=0, profile="", compute_instances=(compute,)),)
    return GpuState(
        uuid=str(index), is_up=True, index=index, reading=replace(reading, identity=identity),
        detail=GpuDetail(uuid=str(index), instances=instances * instance_count),
    )  # fmt: skip


def locate(table, gpus, allocated, used):
    """Return each job's GPUs as a string of driver indices, as `allocated` and `used` have them."""
    jobs = [
        SchedulerJob(
            id=job, attempt="0", cgroup_id=job, name=job, user="ada",
            gpu_indices=tuple(map(int, numbers)),
        )
        for job, numbers in allocated.items()
    ]  # fmt: skip
    uses = (GpuJob(uuid=uuid, kind="slurm", job_id=job) for job in used for uuid in used[job])
    table.update(jobs, 0.0)
    table.locate(
        Snapshot(taken_at_seconds=0, sequence=0, gpus=gpus, gpu_jobs=GpuJobs(jobs=tuple(uses)))
    )
    return {job: "".join(entry.gpus) for job, entry in table.running.items()}


@pytest.mark.parametrize(
    ("minors", "allocated", "used", "held"),
    [
        ((0, 1, 2, 3), {"a": "0123"}, {"a": "0"}, {"a": "0123"}),
        ((1, 0), {"a": "0", "b": "1"}, {"a": "1"}, {"a": "1", "b": "0"}),
        ((1, 0), {"a": "0", "b": "1"}, {"a": "0"}, {"a": "0", "b": "1"}),
        ((2, 3, 0, 1), {"a": "01", "b": "2"}, {"a": "3"}, {"a": "23", "b": "0"}),
        ((7, 4, 5), {"a": "01", "b": "2"}, {"a": "2"}, {"a": "12", "b": "0"}),
        ((0, 1), {"a": "0", "b": "1"}, {"a": "1"}, {"a": "1", "b": ""}),
        ((0, 1), {"a": "0", "b": "0"}, {"a": "0"}, {"a": "0", "b": "0"}),
    ],
)
def test_job_holds_its_whole_allocation_in_the_order_that_fits(minors, allocated, used, held):
    gpus = tuple(gpu(index, minor) for index, minor in enumerate(minors))
    assert locate(JobTable(), gpus, allocated, used) == held


def test_order_is_remembered_for_later_jobs():
    table, gpus = JobTable(), (gpu(0, 1), gpu(1, 0))
    locate(table, gpus, {"a": "0"}, {"a": "1"})
    assert locate(table, gpus, {"b": "1"}, {}) == {"b": "0"}


def test_each_mig_instance_has_a_number():
    gpus = (gpu(0, 0, instance_count=3), gpu(1, 1))
    assert locate(JobTable(), gpus, {"a": "01", "b": "3"}, {"a": "0"}) == {"a": "0", "b": "1"}
