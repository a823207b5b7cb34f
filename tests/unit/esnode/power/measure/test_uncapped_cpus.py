"""A server's default reserve covers the CPUs that accept no limit, and parks no older slot."""

import pytest

from cluster.base.structs import replace
from esnode.drivers.limits.rapl import RaplLimits
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.unmet.node import NodeEvidence, check_node, first_fault
from esnode.power.unmet.rack import RackFacts, RackNodeFacts, unmet_conditions

GPUS_RESERVE_WATTS = 800


def node(*, gpu_watts=350, cpus_with_limit=0, is_card=False, **settings):
    devices = PowerDevices(settle_seconds=2.0, **{"rest_watts": None} | settings)
    gpu = {"minimum_watts": 100, "maximum_watts": gpu_watts, "is_workstation_card": is_card}
    devices.record_discovery(
        [LimitRange(device=f"gpu{index}", kind="gpu", **gpu) for index in range(2)]
        + [
            LimitRange(
                device=f"intel-rapl:{index}", kind="cpu", minimum_watts=90, maximum_watts=350
            )
            for index in range(cpus_with_limit)
        ]
    )
    return devices


@pytest.mark.parametrize("limit_watts", [350, 4095])
def test_locked_cpus_count_at_their_firmware_limit(tmp_path, limit_watts):
    for number in (0, 1):
        zone = tmp_path / f"class/powercap/intel-rapl:{number}"
        zone.mkdir(parents=True)
        files = {
            "name": f"package-{number}",
            "enabled": 0,
            "constraint_0_name": "long_term",
            "constraint_0_max_power_uw": 350_000_000,
            "constraint_0_power_limit_uw": limit_watts * 1_000_000,
        }
        for name, value in files.items():
            (zone / name).write_text(f"{value}\n")
    rapl = RaplLimits(str(tmp_path))
    devices = node(socket_count=2)

    devices.record_poll(map(rapl.enforced, rapl.discover().devices), 0.0)

    assert devices.floor_parts["reserve_watts"] == GPUS_RESERVE_WATTS + 700
    assert devices.floor_parts["reserve_source"] == "server"


@pytest.mark.parametrize(
    ("machine", "reserve_watts"),
    [
        ({"socket_count": 2}, GPUS_RESERVE_WATTS + 800),
        ({"socket_count": 2, "cpus_with_limit": 1}, GPUS_RESERVE_WATTS + 400),
        ({"socket_count": 64}, GPUS_RESERVE_WATTS + 800),  # a virtual machine
        ({"socket_count": 2, "cpus_with_limit": 2}, GPUS_RESERVE_WATTS),
        ({"socket_count": 2, "rest_watts": 600}, 600),
        ({"socket_count": 1, "is_card": True}, 500),
        ({"socket_count": 1, "is_card": True, "may_be_workstation": False}, GPUS_RESERVE_WATTS),
    ],
)
def test_reserve_by_the_cpus_that_have_no_limit(machine, reserve_watts):
    assert node(**machine).floor_parts["reserve_watts"] == reserve_watts


def test_module_limit_covers_the_cpu_of_a_superchip():
    devices = node(socket_count=2)
    limits = {"enforced_watts": 350, "requested_watts": 350, "module": "m", "module_watts": 900}

    devices.record_poll([EnforcedLimit(device=gpu, **limits) for gpu in devices.gpu_names], 0.0)

    assert devices.floor_parts["reserve_watts"] == GPUS_RESERVE_WATTS


def conditions(devices):
    findings = list(check_node(NodeEvidence(outdated_floor=devices.outdated_floor)))
    assert first_fault(findings) == ""  # the node's jobs still start
    return unmet_conditions(
        RackFacts(rack="r01", nodes=[RackNodeFacts(name="n1", findings=findings)])
    )


@pytest.mark.parametrize("gpu_watts", [350, 1000])
def test_older_slot_keeps_its_reserve_and_fails_until_its_floor_is_raised(gpu_watts):
    earlier = node(gpu_watts=gpu_watts)
    devices = node(gpu_watts=gpu_watts, socket_count=2)
    needed_watts = devices.lowest_watts

    devices.set_policy(replace(devices.policy, slot_floor_watts=earlier.lowest_watts))

    assert (devices.chassis, devices.lowest_watts) == (earlier.chassis, earlier.lowest_watts)
    (condition,) = conditions(devices)
    assert (condition.kind, condition.is_fault) == ("cpus_uncapped", True)
    assert f"needs a floor of {needed_watts:,} W" in condition.text

    devices.set_policy(replace(devices.policy, slot_floor_watts=needed_watts))

    assert (devices.lowest_watts, conditions(devices)) == (needed_watts, [])


def test_slot_without_room_for_the_fans_of_large_gpus_is_a_fault():
    devices = node(gpu_watts=1000)
    devices.set_policy(replace(devices.policy, slot_floor_watts=node().lowest_watts))

    assert [(one.kind, one.is_fault) for one in conditions(devices)] == [("floor_outdated", True)]
