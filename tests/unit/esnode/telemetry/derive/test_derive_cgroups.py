"""Which cgroups are listed, and each one's share of the CPUs' energy."""

import pytest

from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import PowerState, RaplZoneState, WorkState
from esnode.model.readings.work import GroupReading, WorkReading
from esnode.telemetry.derive.work import CgroupDeriver
from tests.support.builders.samples import cpu_at, sample

EVERY_SECONDS = 10.0


def group(name: str, cpu_seconds: float, memory_bytes: int = 0) -> GroupReading:
    return GroupReading(
        kind="systemd", name=name, cpu_seconds_total=cpu_seconds, memory_bytes=memory_bytes
    )


def power(joules: float) -> PowerState:
    """Return RAPL zones for two packages, with a core zone and a DRAM zone in the first."""
    zones = {"intel-rapl:0": ("package", 0.5), "intel-rapl:1": ("package", 0.25),
             "intel-rapl:0:0": ("core", 0.4), "intel-rapl:0:1": ("dram", 0.25)}  # fmt: skip
    return PowerState(
        zones=tuple(
            RaplZoneState(
                path=path, zone=zone, socket=0, power_watts=None, energy_joules_total=share * joules
            )
            for path, (zone, share) in zones.items()
        )
    )


class Machine:
    """A host with four CPUs, whose cgroups are read every ten seconds."""

    def __init__(self, *, count_max: int = 10) -> None:
        self.fold = CgroupDeriver()
        self.count_max = count_max
        self.now = 0.0

    def read(self, *groups: GroupReading, used: float, joules: float | None = 0.0) -> WorkState:
        reading = Reading(
            work=sample(WorkReading(cpu_seconds_total=used, groups=groups), self.now, stale=50.0),
            cpu=cpu_at(self.now, 0.0, 0.0, cpus=4),
        )
        state = self.fold.derive(
            reading,
            PowerState() if joules is None else power(joules),
            count_max=self.count_max,
            now=self.now,
        )
        self.now += EVERY_SECONDS
        return state


def shown(state: WorkState) -> dict[str, float | None]:
    return {use.group.name: use.energy_joules_total for use in state.groups}


def test_active_energy_is_split_by_cpu_time_and_idle_is_unattributed() -> None:
    machine = Machine()
    machine.read(group("a", 100), group("b", 50), used=1000, joules=0)

    # Half of 40 CPU seconds were used: 15 by a, 3 by b, 2 by the kernel.
    state = machine.read(group("a", 115), group("b", 53), used=1020, joules=1000)

    assert shown(state) == {"a": pytest.approx(375), "b": pytest.approx(75)}
    assert state.active_energy_joules_total == pytest.approx(500)
    assert state.idle_energy_joules_total == pytest.approx(500)


def test_without_a_meter_there_is_no_estimate() -> None:
    machine = Machine()
    machine.read(group("a", 100), used=1000, joules=None)

    state = machine.read(group("a", 115), used=1020, joules=None)

    assert shown(state) == {"a": None}
    assert state.active_energy_joules_total is None


def test_only_the_largest_are_shown_and_all_are_counted() -> None:
    machine = Machine(count_max=1)
    machine.read(group("a", 0), group("b", 0), used=0, joules=0)
    first = machine.read(group("a", 10), group("b", 5), used=15, joules=100)
    second = machine.read(group("a", 10), group("b", 25), used=35, joules=200)

    assert (list(shown(first)), first.unlisted_count) == (["a"], 1)
    # The active energy was 37.5 J and 50 J. The total includes b's share while it was unlisted.
    assert shown(second) == {"b": pytest.approx(12.5 + 50)}


def test_equally_sized_units_do_not_alternate() -> None:
    machine = Machine(count_max=1)
    machine.read(group("a", 0), group("b", 0), used=0)
    names = [
        list(shown(machine.read(group("a", a), group("b", b), used=a + b)))
        for a, b in ((11, 10), (21, 21), (32, 31), (42, 42))
    ]

    assert names[1:] == names[:-1]


def test_reappearing_unit_gets_no_energy_for_earlier_usage() -> None:
    machine = Machine()
    machine.read(group("a", 100), group("b", 90_000), used=100_000, joules=0)
    machine.read(group("a", 110), used=100_020, joules=1000)

    state = machine.read(group("a", 120), group("b", 90_010), used=100_040, joules=2000)
    later = machine.read(group("a", 120), group("b", 90_030), used=100_060, joules=3000)

    assert shown(state) == {"a": pytest.approx(500), "b": pytest.approx(0)}
    assert shown(later)["b"] == pytest.approx(500)


def test_an_ended_unit_is_forgotten_and_restarts_from_zero() -> None:
    machine = Machine()
    machine.read(group("a", 0), used=0, joules=0)
    machine.read(group("a", 20), used=20, joules=100)
    machine.read(used=20, joules=100)

    assert shown(machine.read(group("a", 0), used=20, joules=100)) == {"a": pytest.approx(0)}
