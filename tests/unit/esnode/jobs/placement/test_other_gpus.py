"""A job's cgroup blocks the device files of other jobs' GPUs.

The agent blocks only device numbers that the driver has reported, and never guesses one.
"""

import pytest

from esnode.jobs.placement.other_gpus import other_gpu_minors
from esnode.model.readings.gpu import GpuIdentity, GpuInventory
from esnode.model.readings.snapshot import Snapshot


@pytest.mark.parametrize(
    ("driver", "minors", "expected"),
    [
        ("nvml", (2, 0, 1), (0, 1)),
        ("nvml", (2, None, 1), ()),
        ("nvml", (None, 0, 1), ()),
        ("nvml", (0, 0, 1), ()),
        ("simulated", (0, 1, 2), ()),
        ("nvml+amdgpu", (0, 1, 2), ()),
    ],
)
def test_minor_numbers_are_never_guessed(driver, minors, expected):
    gpus = tuple(
        GpuIdentity(uuid=f"GPU-{index}", index=index, name="", vendor="nvidia", minor_number=minor)
        for index, minor in enumerate(minors)
    )
    inventory = GpuInventory(driver=driver, gpus=gpus)
    snapshot = Snapshot(taken_at_seconds=0, sequence=1, gpu_inventory=inventory)

    assert other_gpu_minors(["GPU-0"], snapshot) == expected
