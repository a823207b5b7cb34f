"""Polling the BMC's total between slow sensor listings, on a fake clock."""

from pathlib import Path

import pytest

from esnode.drivers.ipmi import ProcessOutcome, ProcessUnavailable, parse_readings
from esnode.model.readings.power import PowerReading, PowerSensorReading
from esnode.model.readings.sample import Reading, Sample
from esnode.telemetry.collectors.base import CollectUnavailable
from esnode.telemetry.collectors.ipmi import IpmiCollector
from esnode.telemetry.collectors.ipmi_total import INTERVAL_SECONDS, IpmiTotalCollector
from esnode.telemetry.derive.node_meters import lagging_meter, select_meter

DCMI = "Instantaneous power reading: {} Watts\nPower reading state is: activated\n"


class Bmc:
    """A BMC that shows 3,000 W plus the current time, so that a reading reveals its age."""

    def __init__(self, *, poll_seconds=0.1, has_dcmi=True, sensor="Pwr Consumption"):
        self.now, self.poll_seconds, self.has_dcmi = 0.0, poll_seconds, has_dcmi
        self.sensor, self.commands, self.busy_seconds = sensor, [], 0.0
        self.is_answering_polls, self.records = True, "records"
        self.collector = IpmiTotalCollector(
            IpmiCollector(run=self.run, clock=lambda: self.now),
            listing_seconds=30,
            clock=lambda: self.now,
        )

    def run(self, command, deadline):
        self.commands.append(command[1:])
        is_cached = command[1] == "-S"
        if command[1] == "-S" and Path(command[2]).read_text() == self.records:
            command = command[2:]
        elif command[1:3] == ("sdr", "dump"):
            Path(command[3]).write_text(self.records)
        seconds = (1.0 if is_cached else 4.0) if command[1] == "sdr" else self.poll_seconds
        watts = round(3000 + self.now + seconds / 2)
        self.now, self.busy_seconds = self.now + seconds, self.busy_seconds + seconds
        output = {
            ("dcmi", "power"): DCMI.format(watts) * (self.has_dcmi and self.is_answering_polls),
            ("sdr", "elist"): f"{self.sensor} | 77h | ok | 7.1 | {watts} Watts\n",
            ("sdr", "dump"): "Dumping Sensor Data Repository",
            ("sensor", "reading"): f"{self.sensor:<16} | {watts}\n",
        }.get(command[1:3], "")
        return ProcessOutcome(exit_status=0 if output else 1, output=output, errors="failed")

    def collect(self, seconds):
        """Poll the BMC at the agent's usual interval for `seconds`, and return the node's draw
        after each poll.
        """
        draws, end = [], self.now + seconds
        while self.now < end:
            started = self.now
            value = self.collector.read()
            self.sample = Sample(value=value, taken_at_seconds=started, stale_after_seconds=50)
            draws.append((self.now, select_meter(Reading(ipmi=self.sample), now=self.now)[0]))
            self.now += INTERVAL_SECONDS - self.now % INTERVAL_SECONDS
        return draws


@pytest.mark.parametrize(("has_dcmi", "source"), [(True, "dcmi"), (False, "bmc")])
def test_total_is_fresh_and_dated_when_it_was_read(has_dcmi, source):
    bmc = Bmc(has_dcmi=has_dcmi)

    draws = bmc.collect(90)

    assert {draw.source for _, draw in draws} == {source}
    assert max(draw.age_seconds for _, draw in draws) < 0.1
    for now, draw in draws:
        assert draw.power_watts == pytest.approx(3000 + now - draw.age_seconds, abs=0.6)
    assert [command[0] for command in bmc.commands if "elist" in command] == ["-S"] * 3
    assert len(draws) > 30


def test_slow_bmc_is_left_idle_as_long_as_a_poll_took():
    bmc = Bmc(poll_seconds=3.5)
    bmc.collect(1)
    start, bmc.busy_seconds = bmc.now, 0.0

    draws = bmc.collect(13)

    assert bmc.busy_seconds <= (bmc.now - start) / 2
    for now, draw in draws:
        assert draw.power_watts == pytest.approx(3000 + now - draw.age_seconds, abs=0.6)


def test_failed_poll_keeps_the_last_total_with_its_age():
    bmc = Bmc()
    (_, first), *_ = bmc.collect(1)
    bmc.is_answering_polls = False

    _, last = bmc.collect(10)[-1]

    assert (last.power_watts, round(last.age_seconds)) == (first.power_watts, 10)


def test_sensor_records_are_cached_until_they_fail():
    bmc = Bmc(has_dcmi=False)
    bmc.collect(25)
    option, file, *_ = bmc.commands[-1]
    assert (option, Path(file).exists()) == ("-S", False)
    assert bmc.sample.value.total_call_seconds == pytest.approx(0.1)

    bmc.records = "after a firmware update"

    assert bmc.collect(20)[-1][1].age_seconds < 0.1
    assert sum("dump" in command for command in bmc.commands) == 2
    bmc.collect(630)
    assert bmc.commands[-1][0] == "-S"
    assert sum("dump" in command for command in bmc.commands) == 3


def test_sensor_name_is_never_passed_as_an_option():
    bmc = Bmc(has_dcmi=False, sensor="-Total Power")

    bmc.collect(20)

    assert not [command for command in bmc.commands if "sensor" in command]


def test_missing_ipmitool_is_tried_once_per_listing_interval():
    calls = []

    def run(command, deadline):
        calls.append(command)
        raise ProcessUnavailable("ipmitool is not installed", is_absent=True)

    collector = IpmiTotalCollector(IpmiCollector(run=run), listing_seconds=30, clock=lambda: 0.0)
    for _ in range(5):
        with pytest.raises(CollectUnavailable):
            collector.read()

    assert len(calls) == 1


@pytest.mark.parametrize(("age_seconds", "source"), [(5, "dcmi"), (35, "hwmon")])
def test_fresh_acpi_meter_replaces_a_bmc_that_stopped_answering(age_seconds, source):
    bmc = Bmc()
    bmc.collect(1)
    now = bmc.now + age_seconds
    acpi = PowerSensorReading(
        chip="acpi", sensor="power1", label="", power_watts=3100, chip_driver="power_meter"
    )
    power = Sample(value=PowerReading(sensors=(acpi,)), taken_at_seconds=now, stale_after_seconds=3)

    assert select_meter(Reading(ipmi=bmc.sample, power=power), now=now)[0].source == source


def test_meter_below_the_gpus_is_still_offered_to_power_control():
    bmc = Bmc()
    bmc.collect(1)
    reading = Reading(ipmi=bmc.sample)

    selected, _ = select_meter(reading, now=bmc.now, gpu_watts=5000)

    assert selected is None
    assert lagging_meter(reading, selected, now=bmc.now).source == "dcmi"


def test_unusable_sensor_readings_are_omitted():
    text = "PS1 Power In     | 132.500\nPS2 Power In     | 0\nA | -5\nB | na\nnot found\n"

    assert parse_readings(text) == {"PS1 Power In": 132.5, "PS2 Power In": 0}
