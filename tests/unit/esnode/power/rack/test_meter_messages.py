"""An operator is told when a meter is unused, has failed or causes a throttle."""

import ssl

import pytest
from structlog.testing import capture_logs

from esnode.cli.power.screen import render
from esnode.config.meters import parse_meters
from esnode.drivers.meters.base import connection_error
from esnode.model.readings.snapshot import NodePower, PowerState, Snapshot
from esnode.power.rack.meter_service import MeterService
from esnode.power.rack.rack_state import RackStateCache
from esnode.views.text.tables.table import TableStyle
from tests.support.builders.meters import meter_status, table
from tests.support.builders.power_documents import founded, power_document
from tests.support.harness.third_party.meter_servers import poll_once

MODBUS = table("modbus", 1, registers="0:power:u16")


def test_status_shows_an_emergency_throttle():
    document = power_document(founded())
    document["cap"]["throttle_watts"] = 271
    assert "emergency throttle: cap lowered by 271 W" in render(document, TableStyle())


def test_headroom_is_an_upper_bound_while_the_rack_meter_has_no_reading():
    document = power_document(founded()) | {"rack_meter": {"meters": [], "watts": None}}
    document["currencies"][0]["total_draw"]["is_headroom_upper_bound"] = True
    assert "headroom  at most" in render(document, TableStyle())


@pytest.mark.parametrize("source", ["meter", "ipmi"])
def test_an_ignored_node_meter_has_a_reason(source):
    service = MeterService()
    service.configure([MODBUS | {"role": "node"}])
    service.local = (meter_status("node", 90),)
    node = NodePower(power_watts=90, source=source, is_estimated=False, age_seconds=0)
    snapshot = Snapshot(taken_at_seconds=0, sequence=0, power=PowerState(node=node))

    service.tick(snapshot, None, RackStateCache(), 0)

    assert ("not used" in service.local[0].reason) == (source == "ipmi")


@pytest.mark.parametrize(("watts", "kinds"), [(640, []), (None, ["failed_source"])])
def test_a_failed_node_meter_is_a_condition(watts, kinds):
    service = MeterService()
    service.local = (meter_status("node", watts),)

    assert [condition.kind for condition in service.conditions()] == kinds


def test_a_table_for_another_rack_is_logged():
    with capture_logs() as entries:
        MeterService().configure([MODBUS | {"rack": "r1"}])
    assert [(entry["event"], entry["count"]) for entry in entries] == [("meters_skipped", 1)]


@pytest.mark.parametrize(("key", "intended"), [("port", "target"), ("unit_id", "slave_id")])
def test_keys_of_other_tools_get_a_hint(key, intended):
    assert f"did you mean {intended}?" in parse_meters([MODBUS | {key: 1}])[1][0].problem


def test_a_failed_handshake_points_to_tls():
    assert "port uses TLS" in str(connection_error(ssl.SSLError(1, "wrong version number")))


def test_a_client_that_fails_to_close_does_not_stop_the_agent(monkeypatch):
    errors = [OSError(), TimeoutError()]

    class BrokenClient:
        def read(self):
            if errors:
                raise errors.pop()

        close = read

    monkeypatch.setattr("esnode.drivers.meters.meter.make_client", lambda spec: BrokenClient())
    assert poll_once(MODBUS).state == "unreachable"
