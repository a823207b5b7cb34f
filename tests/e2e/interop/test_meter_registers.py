"""The Modbus client against pymodbus's server, and the DNP3 client against opendnp3."""

import json
import sys

import pytest

from tests.support.builders.meters import table
from tests.support.harness.third_party.meter_servers import poll_once, polling, python_server

pytestmark = pytest.mark.peers

INPUTS = {
    0: ("FLOAT32", 12.5),
    2: ("UINT16", [0x86A0, 0x0001]),
    4: ("INT32", -5000),
    6: ("UINT16", [0xFFFF, 0xFFFF, 0x8000, 0]),
    10: ("FLOAT64", 7000.25),
    14: ("INT64", 123456),
    40005: ("UINT32", 70000),
}


@pytest.fixture(scope="module")
def modbus():
    with python_server("modbus_server.py", json.dumps(INPUTS), '{"0": ["UINT16", 42]}') as server:
        yield server


@pytest.mark.parametrize(
    ("registers", "keys", "expected"),
    [
        ("0:power:f32:1000", {}, 12500),
        ("40005:power:2:1.0", {}, 70000),
        ("2:power:uint32", {"word_order": "little"}, 100000),
        ("2:power:u32", {}, "above max_watts"),
        ("0:power:f32:1000", {"word_order": "little"}, "check word_order"),
        ("4:power:i32", {}, "negative"),
        ("4:power:i32:-1", {}, 5000),
        *((f"6:power:{kind}", {}, "no value") for kind in ("u16", "u32", "f32")),
        *((f"8:power:{kind}:-1", {}, "no value") for kind in ("i16", "i32")),
        ("0x0A:power:f64, 14:power:i64, 6:voltage:u16", {}, 130456.25),
        ("0:power:f32, 900:power:f32", {}, "Modbus exception 2"),
        ("0:power:1:10", {"register_type": "holding"}, 420),
        ("0:power:f32", {"slave_id": "9"}, "slave_id"),
    ],
)
def test_modbus_registers_decode_to_watts(modbus, registers, keys, expected):
    status = poll_once(table("modbus", modbus.port, registers=registers, **keys))

    if isinstance(expected, str):
        assert (status.watts, expected in status.reason) == (None, True), status
    else:
        assert status.watts == expected


def test_modbus_reconnects(modbus):
    with polling(table("modbus", modbus.port, registers="0:power:f32")) as poll:
        modbus.stop()
        assert poll().state == "unreachable"
        modbus.start()
        assert poll().watts == 12.5


def test_a_missing_library_names_the_extra(modbus, monkeypatch):
    monkeypatch.delitem(sys.modules, "esnode.drivers.meters.modbus", raising=False)
    monkeypatch.setitem(sys.modules, "pymodbus.client", None)

    assert "esnode[meters]" in poll_once(table("modbus", modbus.port, registers="0:power:1")).reason


def test_dnp3_points_are_read_from_an_outstation(capsys):
    pytest.importorskip("opendnp3")
    with python_server("dnp3_outstation.py") as server:
        sensor = table("dnp3", server.port, role="sensor")
        assert [point.value for point in poll_once(sensor).points] == [480, 231]
        with polling(table("dnp3", server.port, points="0:power:1000,1:voltage")) as poll:
            assert {poll().watts for _ in range(20)} == {480000}
        assert poll_once(table("dnp3", server.port, points="0:power,2:power")).state == "partial"
        assert "remote_addr" in poll_once(sensor | {"remote_addr": 7, "timeout": "0.5s"}).reason
    assert poll_once(sensor).state == "unreachable"
    assert capsys.readouterr().out == ""
