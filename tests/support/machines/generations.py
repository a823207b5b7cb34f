"""The driver's answers for each NVIDIA GPU generation, as values of the stand-in NVML library.

The limits and the supported flags follow recordings of `nvidia-smi -q`; those of the B200, GB300
and L40S are in NVIDIA/k8s-test-infra at 3b2b865d. Recordings have no NVLink state, so the links
follow nvml.h. The DGX Spark follows public descriptions alone.
"""

from tests.support.fakes.nvml_library.library import Value
from tests.support.machines.captures import Machine

Values = dict[str, Value]

_GIB = 1 << 30
_SWITCH = 2
_UNTIL_HOPPER = (161, 162, 163)
_FROM_BLACKWELL = (*range(206, 216), 219, 221)
"""The field IDs of the NVLink error counters that exist from Blackwell on."""

_SENSORS: Values = {
    "utilization_gpu": 0, "utilization_memory": 0, "temperature.0": 35, "power_usage": 60_000,
    "performance_state": 0, "persistence_mode": 1, "fans": 0, "clocks_event_reasons": 1,
    "field.230": 0,
}  # fmt: skip
_MARGIN: Values = {"temperature_margin": 52}
_PCIE: Values = {"pcie_link_generation": 4, "pcie_link_width": 16, "pcie_replay_counter": 0}
_REPAIRS: Values = {"channel_repair_pending": 0, "tpc_repair_pending": 0}
_ECC: Values = {
    "ecc_mode": 1,
    "sram_threshold_exceeded": 0,
    **{f"ecc.{error}.{scope}": 0 for error in (0, 1) for scope in (0, 1)},
    **{f"remapped_rows_{name}": 0 for name in ("corrected", "uncorrected", "pending", "failed")},
}
_FROM_HOPPER = _ECC | _MARGIN | {"unrepairable_memory": 0, "fabric_state": 3, "fabric_status": 0}


def _card(name: str, architecture: int, gibibytes: int, lowest: int, highest: int) -> Values:
    names = ("power_limit", "enforced_power_limit", "power_limit_default", "power_limit_max")
    return {
        **_SENSORS,
        **_PCIE,
        **_REPAIRS,
        **dict.fromkeys(names, 1000 * highest),
        "name": f"NVIDIA {name}",
        "architecture": architecture,
        "memory_total": gibibytes * _GIB,
        "memory_used": 0,
        "power_limit_min": 1000 * lowest,
    }


def _links(count: int, counters: tuple[int, ...]) -> Values:
    of_each = {"nvlink_state": 1, "nvlink_remote_type": _SWITCH, "field.165": 1}
    of_each |= {f"field.{field}": 0 for field in counters}
    values = {f"{name}.{link}": value for name, value in of_each.items() for link in range(count)}
    return {"field.91": count, **values}


def _superchip(name: str, gibibytes: int, gpu_watts: int, module_watts: int) -> Values:
    module = {"field.185.1": 467_000, "field.190.1": 1000 * module_watts, "serial": "1"}
    return (
        _card(name, 10, gibibytes, 200, gpu_watts) | _BLACKWELL | module | {"fabric_health": 0xAA}
    )


_HOPPER = _FROM_HOPPER | _links(18, _UNTIL_HOPPER)
_BLACKWELL = _FROM_HOPPER | _links(18, _FROM_BLACKWELL)
_A100_THRESHOLDS = {"temperature_threshold.0": 92, "temperature_threshold.1": 89}

GENERATIONS: dict[str, Values] = {
    "A100": _card("A100-SXM4-80GB", 7, 80, 100, 400)
    | _ECC
    | _A100_THRESHOLDS
    | _links(12, _UNTIL_HOPPER)
    | {"pci_device_id": 0x20B210DE},
    "H100": _card("H100 80GB HBM3", 9, 80, 200, 700) | _HOPPER,
    "H200": _card("H200", 9, 140, 200, 700) | _HOPPER,
    "B200": _card("B200", 10, 179, 200, 1000) | _BLACKWELL,
    "GB200": _superchip("GB200", 185, 1200, 2500),
    "GB300": _superchip("GB300", 278, 1400, 2900),
    "DGX Spark": _SENSORS | {"name": "NVIDIA GB10", "architecture": 10},
    "L40S": _card("L40S", 8, 45, 100, 350) | _ECC | _MARGIN,
    "RTX": _card("GeForce RTX 4090", 8, 24, 150, 450) | _MARGIN,
}
_WITH_LOCAL_SWITCHES = ("A100", "H100", "H200")
"""The models whose driver manages the NVSwitches.

An HGX B200's does not, and an NVL72's are external.
"""


def machine_of(generation: str) -> Machine:
    """Return a healthy machine with two such GPUs, or a DGX Spark with its one."""
    count = 1 if generation == "DGX Spark" else 2
    switch = {"proc/driver/nvidia-nvswitch/devices/0000:c4:00.0/information": ""}
    return Machine(
        driver_version="590.48.01",
        gpus=[dict(GENERATIONS[generation]) for _ in range(count)],
        files=switch if generation in _WITH_LOCAL_SWITCHES else {},
    )
