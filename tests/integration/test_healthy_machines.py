"""No healthy machine raises a warning, idle or loaded, from its boot on, and each can run a job.

Add a machine here whenever a report shows that a health rule is wrong about it.
"""

from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest
import trio

from esnode.drivers.ipmi import parse_sensors
from esnode.model.readings.power import IpmiReading
from esnode.telemetry.collectors.systemd import parse_units
from tests.support.builders.samples import sample
from tests.support.fakes.nvml_library.library import Value
from tests.support.machines.captures import OWN, RECORDED, Machine, load, name_of
from tests.support.machines.expectations import is_healthy
from tests.support.machines.generations import GENERATIONS, machine_of
from tests.support.machines.inline_agent import TICK_SECONDS, InlineAgent

RUNNING = "loaded active running"
FAILED = "loaded failed failed"
PHASE_SECONDS = 100
"""The length of each phase, which is longer than any fault must last to be reported."""
LOADED = {"utilization_gpu": 100, "performance_state": 0, "temperature.0": 62}
IN_PROGRESS = {"fabric_state": 2}


@dataclass
class Case:
    """A machine, with the output of its BMC and of systemd."""

    machine: Machine
    fans: str = "FAN1 | 41h | ok | 29.1 | 9000 RPM"
    fabric_manager: str = RUNNING
    boot: list[tuple[int, str, dict[str, Value]]] = field(default_factory=list)
    """The stages before the steady state, as (seconds, systemd unit's state, GPU values)."""


def changed(generation, values=(), files=(), **fields):
    machine = replace(machine_of(generation), **fields)
    machine.gpus = [gpu | dict(values) for gpu in machine.gpus]
    machine.files |= dict(files)
    return machine


def with_card(generation, card):
    machine = machine_of(generation)
    machine.gpus.append(dict(GENERATIONS[card]))
    return machine


SLOW_BOOT = [
    (120, "loaded inactive dead start", IN_PROGRESS),
    (720, "loaded activating start start", IN_PROGRESS),
    (10, RUNNING, IN_PROGRESS),
]
NO_NVLINK = {"proc/driver/nvidia/params": "EnableMSI: 1\nNvLinkDisable: 1\nRmMsg: \n"}
REPORTED = {
    # netdata/netdata, pull request 4141
    "empty fan header": Case(machine_of("L40S"), fans="FAN3 | 43h | lnr | 29.3 | 0 RPM"),
    "slow boot of an H100": Case(machine_of("H100"), boot=SLOW_BOOT),
    "slow boot of a B200": Case(machine_of("B200"), boot=SLOW_BOOT),
    # leptonai/gpud, pull request 1208
    "margin of 0": Case(changed("H100", {"temperature_margin": 0})),
    "margin of -5": Case(changed("H100", {"temperature_margin": -5})),
    "A100 without NVLink": Case(changed("A100", files=NO_NVLINK), fabric_manager=FAILED),
    "H100 without NVLink": Case(
        changed("H100", {"fabric_state": 0}, NO_NVLINK), fabric_manager=FAILED
    ),
    # leptonai/gpud, pull requests 1140 and 1206
    "Hopper without a fabric": Case(
        replace(changed("H200", {"fabric_state": 0}), files={}), fabric_manager=FAILED
    ),
    # leptonai/gpud, pull request 1106
    "GB200 without the unit": Case(machine_of("GB200"), fabric_manager="loaded inactive dead"),
    "card beside a board": Case(with_card("H100", "L40S")),
}


def cases():
    for name, case in REPORTED.items():
        yield pytest.param(lambda case=case: case, id=name)
    for name in GENERATIONS:
        yield pytest.param(lambda name=name: Case(machine_of(name)), id=name)
    for path in (*OWN, *RECORDED):
        if all(map(is_healthy, load(path).gpus)):
            marks = [pytest.mark.slow] if path in RECORDED else []
            yield pytest.param(lambda path=path: Case(load(path)), id=name_of(path), marks=marks)


def without_work(gpu):
    """Return a recorded GPU as it is once its programs have ended."""
    values = {name: value for name, value in gpu.items() if "_process." not in name}
    idle = {"utilization_gpu": 0, "memory_used": 0}
    return values | {name: value for name, value in idle.items() if name in gpu}


@pytest.mark.parametrize("starts_loaded", [False, True], ids=["starts idle", "starts loaded"])
@pytest.mark.parametrize("make_case", list(cases()))
async def test_healthy_machine_has_no_warning_and_runs_a_job(
    tmp_path, monkeypatch, autojump_clock, make_case, starts_loaded
):
    case = make_case()
    idle_gpus = [without_work(gpu) for gpu in case.machine.gpus]
    library = replace(case.machine, gpus=idle_gpus).install(tmp_path)
    loaded = (PHASE_SECONDS, case.fabric_manager, LOADED)
    idle = (PHASE_SECONDS, case.fabric_manager, {})
    stages = [*case.boot, *([] if starts_loaded else [idle]), loaded, idle]
    host = SimpleNamespace(unit=RUNNING)

    with library.loaded_here(unloads=True):
        async with trio.open_nursery() as nursery:
            agent = InlineAgent(tmp_path, monkeypatch, nursery)
            add_host_readings(agent, monkeypatch, case.fans, host)
            for seconds, host.unit, values in stages:
                for index, gpu in enumerate(idle_gpus):
                    names = gpu.keys() & {*LOADED, *IN_PROGRESS}
                    if not gpu.get("temperature.0"):  # a virtual GPU has no sensor, and reports 0
                        names -= {"temperature.0"}
                    library.change({name: values.get(name, gpu[name]) for name in names}, gpu=index)
                await trio.sleep(0.1)  # never tick at the instant of a collection
                for _ in range(round(seconds / TICK_SECONDS)):
                    await agent.tick()
                    assert agent.warnings() == []
                    decisions = agent.node.thermal_monitor.decisions
                    assert all(one.accepts_jobs and not one.ceiling_watts for one in decisions)

            whole_gpus = [gpu for gpu in idle_gpus if not gpu.get("mig_mode")]
            assert len(agent.free_gpus()) == len(whole_gpus), agent.waits
            nursery.cancel_scope.cancel()


def add_host_readings(agent, monkeypatch, fans, host):
    """Add readings from the BMC and from systemd, which the in-process test agent does not collect
    itself.
    """
    read = agent._collection.reading

    def reading():
        now = trio.current_time()
        units = parse_units(f"nvidia-fabricmanager.service {host.unit} NVIDIA fabric manager")
        ipmi = IpmiReading(sensors=parse_sensors(fans).sensors)
        return replace(read(), units=sample(units, now), ipmi=sample(ipmi, now))

    monkeypatch.setattr(agent._collection, "reading", reading)
