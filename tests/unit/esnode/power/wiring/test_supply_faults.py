"""Each supply sensor counts as failed until that sensor shows the repair."""

import msgspec
import pytest

from esnode.drivers.ipmi import ProcessOutcome
from esnode.drivers.ipmi_supplies import SUPPLIES_COMMAND
from esnode.model.readings.snapshot import Snapshot
from esnode.power.wiring.supplies import excess_failures
from esnode.power.wiring.supply_faults import SupplyFaults, latest_supply_faults
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.ipmi import IpmiCollector
from tests.unit.esnode.power.wiring.test_supplies import BREAKER, FAILED, OK
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

UNREAD = "No Reading"
TWO_FAILED = (OK, OK, FAILED, OK, OK, FAILED)


def rows(*states, name="PS{} Status"):
    """Return the BMC's lines for these bays. A bay whose state is None has no line."""
    return "".join(
        f"{name.format(bay)} | C{bay}h | {'ns' if state == UNREAD else 'ok'} | 10.{bay} | {state}\n"
        for bay, state in enumerate(states, 1)
        if state is not None
    )


class Node:
    """An agent's collector and its record of failed supplies."""

    other_sensors = "Sys Power | 77h | ok | 7.1 | 2400 Watts\n"

    def __init__(self, *texts):
        self.faults = None
        self.restart()
        for text in texts:
            self.poll(text)

    def restart(self):
        stored = msgspec.json.encode(self.faults)
        self.faults = msgspec.json.decode(stored, type=SupplyFaults | None)
        self._collector = IpmiCollector(run=self._run)

    def _run(self, command, deadline_seconds):
        if tuple(command[-3:]) == SUPPLIES_COMMAND:
            return self._outcome
        return ProcessOutcome(exit_status=0, output=self.other_sensors, errors="")

    def poll(self, text, exit_status=0):
        self._outcome = ProcessOutcome(exit_status=exit_status, output=text, errors="")
        try:
            self.ipmi = self._collector.read()
        except CollectFailed:
            self.ipmi = None
        snapshot = Snapshot(taken_at_seconds=0.0, sequence=0, ipmi=self.ipmi)
        for _ in range(2):  # several snapshots carry one reading
            self.faults = latest_supply_faults(self.faults, snapshot)

    def failed_count(self, stated="cords = 6"):
        if self.faults is None:
            return 0
        text = excess_failures(wiring_of(BREAKER, stated), "r01", "n1", self.faults.reading())
        return int(text.split()[0]) if text else 0


@pytest.mark.parametrize("text", [rows(OK, OK), rows(OK, OK, OK).rstrip(), ""])
def test_listing_that_ends_in_an_error_repairs_no_other_supply(text):
    node = Node(rows(*TWO_FAILED))

    node.poll(text, exit_status=1)

    assert node.failed_count() == 2


def test_repair_shows_on_a_bmc_without_any_other_sensor():
    node = Node(rows(*TWO_FAILED))
    node.other_sensors = ""

    node.poll(rows(*[OK] * 6))

    assert node.faults is None


def test_error_after_some_supplies_is_reported():
    node = Node()

    node.poll(rows(OK, OK), exit_status=1)

    assert "supplies" in [absence.what for absence in node.ipmi.absent]


@pytest.mark.parametrize("name", ["PS{} Status", "Status"])
@pytest.mark.parametrize("empty", [UNREAD, "", "Device Absent", None])
def test_pulled_supplies_count_through_a_restart_until_each_is_back(name, empty):
    node = Node(rows(OK, FAILED, OK, OK, OK, FAILED, name=name))

    node.restart()
    node.poll(rows(OK, empty, OK, OK, OK, empty, name=name))
    assert node.failed_count() == 2
    assert node.failed_count("cords = 4") == 0

    node.poll(rows(OK, OK, OK, OK, OK, empty, name=name))
    assert node.failed_count() == 1
    node.poll(rows(*[OK] * 6, name=name))
    assert node.faults is None


def test_pulled_supply_does_not_pass_its_name_to_a_healthy_one():
    node = Node(rows(FAILED, OK, name="Status"))

    node.restart()
    node.poll(rows(UNREAD, OK, name="Status"))
    assert node.failed_count("cords = 2") == 1

    node.poll(rows(OK, OK, name="Status"))
    assert node.faults is None


def test_healthy_supplies_that_were_pulled_count_after_a_restart():
    pulled = rows(OK, OK, UNREAD, OK, OK, UNREAD)
    node = Node(rows(*[OK] * 6), pulled)

    node.restart()
    node.poll(pulled)

    assert node.failed_count() == 2


@pytest.mark.parametrize("others", ["", rows(*[OK] * 6, name="PS{} Presence")])
@pytest.mark.parametrize(
    ("name", "fault", "healthy"),
    [
        ("PS{} Status", "Power Supply AC lost", ""),
        ("PSU{} AC Lost", "State Asserted", "State Deasserted"),
    ],
)
def test_sensor_that_names_only_faults_shows_its_repair(name, fault, healthy, others):
    def listing(third):
        return rows(healthy, healthy, third, healthy, healthy, healthy, name=name) + others

    node = Node(listing(fault), listing(UNREAD))
    assert node.failed_count() == 1

    node.restart()
    node.poll(listing(healthy))

    assert node.faults is None


@pytest.mark.parametrize(("state", "count"), [("Fully Redundant", 0), ("", 0), (UNREAD, 1)])
def test_lost_redundancy_ends_only_with_an_answer_of_its_sensor(state, count):
    supplies = rows(*[OK] * 6)
    node = Node(f"{supplies}PS Redundancy | 77h | ok | 7.1 | Redundancy Lost")

    node.poll(f"{supplies}PS Redundancy | 77h | ok | 7.1 | {state}")

    assert node.failed_count() == count


def test_spare_bays_stop_counting_once_the_supply_has_its_pair_again():
    node = Node(rows(OK, UNREAD, UNREAD, UNREAD))
    assert node.failed_count("cords = 2") == 1

    node.poll("", exit_status=1)
    assert node.failed_count("cords = 2") == 1
    node.poll(rows(OK, OK, UNREAD, UNREAD))

    assert node.faults is None


def test_bay_that_was_empty_from_the_start_still_counts_after_a_second_is_pulled():
    node = Node(rows(OK, OK, OK, OK, OK, UNREAD))

    node.restart()
    node.poll(rows(OK, OK, UNREAD, OK, OK, UNREAD))

    assert node.failed_count() == 2


def test_record_of_release_0_11_keeps_restricting_until_the_repair():
    stored = {
        "supplies": [{"sensor": "PS3 Status", "is_ok": False, "state": FAILED}],
        "missing": ["PS6 Status"],
    }
    node = Node()
    node.faults = msgspec.convert(stored, SupplyFaults)

    node.poll(rows(OK, OK, UNREAD, OK, OK, UNREAD))
    assert node.failed_count() == 2

    node.poll(rows(*[OK] * 6))
    assert node.faults is None
