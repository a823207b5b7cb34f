"""Line and bank currents from net-snmp's agent.

Figures marked as recorded come from the walks in LibreNMS's `tests/snmpsim` and in snmpsim-data.
The other tables follow the vendors' MIBs.
"""

import json
import socket
import threading
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from tests.support.builders.meters import config_text, table
from tests.support.harness.agent.agents import run_esnode
from tests.support.harness.third_party.meter_servers import (
    SECRET,
    SENTRY_CORD,
    Snmpd,
    poll_once,
    polling,
)

pytestmark = pytest.mark.peers


def rows(column, *values, suffix=""):
    return {f"{column}.{index}{suffix}": value for index, value in enumerate(values, start=1)}


def columns(prefix, by_number, start=""):
    served = {}
    for number, values in by_number.items():
        served |= rows(f"{prefix}.{number}{start}", *values)
    return served


APC = "318.1.1.26"
RECORDED_AP8641 = {
    f"{APC}.4.3.1.5.1": 121,
    **columns(f"{APC}.4.2.1", {2: [1], 9: [24]}),
    **columns(f"{APC}.6.3.1", {2: [1], 3: [1], 5: [65]}),
    **columns(f"{APC}.8.2.1", {2: [1, 1], 3: [1, 2], 4: [1, 1], 5: [20, 20]}),
    **columns(f"{APC}.8.3.1", {2: [1, 1], 3: [1, 2], 5: [38, 24]}),
}
RECORDED_AP7902B = {
    "318.1.1.12.1.16.0": 192,
    **columns("318.1.1.12.2.3.1.1", {2: [16, 0, 11], 4: [1, 0, 0], 5: [0, 1, 2]}),
}
APC_CHAIN = {
    **rows(f"{APC}.4.3.1.5", 100, 50),
    **columns(f"{APC}.6.3.1", {2: [1, 1, 1, 3], 3: [1, 2, 3, 1], 5: [10, -1, 30, 40]}),
    **columns(f"{APC}.8.2.1", {2: [1, 3], 3: [1, 1], 4: [6, 0], 5: [20, -1]}),
    **columns(f"{APC}.8.3.1", {2: [1, 3], 3: [1, 1], 5: [15, -1]}),
}
RECORDED_PX3 = {
    "13742.6.3.3.3.1.5.1.1": 2,
    "13742.6.3.3.3.1.7.1.1": "32A",
    "13742.6.3.3.4.1.7.1.1.1": 3,
    "13742.6.3.3.4.1.7.1.1.5": 0,
    "13742.6.5.2.3.1.4.1.1.1": 7467,
    "13742.6.5.2.3.1.4.1.1.5": 1665,
}
RARITAN_TWO_INLETS = RECORDED_PX3 | {
    # The second inlet is a wye. Its own current and its neutral are no lines.
    "13742.6.3.3.3.1.5.1.2": 4,
    "13742.6.3.3.4.1.7.1.2.1": 3,
    "13742.6.5.2.3.1.4.1.2.1": 9999,
    **rows("13742.6.3.3.5.1.1.1.2", 1, 2, 3, 4),
    **rows("13742.6.3.3.6.1.7.1.2", 3, 1, 3, 3, suffix=".1"),
    **rows("13742.6.5.2.4.1.2.1.2", 1, 1, 2, 1, suffix=".1"),
    **rows("13742.6.5.2.4.1.4.1.2", 12500, 83, 0, 4000, suffix=".1"),
    **rows("13742.6.3.4.3.1.5.1", "16A", "20 A", ""),
    **rows("13742.6.3.4.3.1.10.1", *(f".1.3.6.1.4.1.13742.6.3.3.3.1.2.1.{n}" for n in (1, 2))),
    **rows("13742.6.3.4.5.1.2.1.1", 1, 2),
    **rows("13742.6.3.4.5.1.2.1.2", 3),
    **rows("13742.6.3.4.4.1.7.1", 3, 2, 0, suffix=".1"),
    **rows("13742.6.5.3.3.1.4.1", 7400, 510, 2, suffix=".1"),
}
RECORDED_SENTRY4 = {
    SENTRY_CORD: 1701,
    "1718.4.1.3.3.1.3.2.1": 1265,
    **columns("1718.4.1.4.3.1", {2: [0, 0, 0], 3: [560, 369, 560]}, ".1.1"),
    **columns("1718.4.1.4.3.1", {2: [0, 0, 0], 3: [384, 363, 346]}, ".2.1"),
}
SENTRY4_TWO_CORDS = {
    SENTRY_CORD: 1701,
    **columns("1718.4.1.4.2.1", {4: ["AA:L1", "AA:N"], 6: [30, 30]}, ".1.1"),
    **columns("1718.4.1.4.3.1", {2: [17, 0], 3: [2900, 2900]}, ".1.1"),
    **columns("1718.4.1.7.2.1", {4: ["AA:L3-L1-BR1", "AA:L2-N-BR2"], 6: [20, 20]}, ".1.1"),
    **columns("1718.4.1.7.3.1", {2: [0, 10], 3: [429, 0]}, ".1.1"),
    **columns("1718.4.1.7.3.1", {2: [0], 3: [100]}, ".1.2"),
}
RECORDED_SENTRY3 = {
    "1718.3.1.6.0": 4200,
    **rows("1718.3.2.2.1.7", 1070, 1003, suffix=".1"),
    **rows("1718.3.2.2.1.10", 30, 30, suffix=".1"),
}
VERTIV = "21239.5.2.3"
RECORDED_VERTIV = {
    **rows(f"{VERTIV}.2.1.2", "Phase AB", "Phase BC", "Phase CA"),
    **columns(f"{VERTIV}.2.1", {8: [725, 728, 723], 12: [1464, 1477, 1458]}),
    **rows(f"{VERTIV}.3.1.2", *(f"Circuit {number}" for number in range(1, 7))),
    **rows(f"{VERTIV}.3.1.4", 467, 470, 466, 257, 256, 252),
    **columns(f"{VERTIV}.4.1", {2: ["Line A", "Line B", "Line C"], 4: [1255, 1264, 1259]}),
}
VERTIV_WYE_CHAIN = {
    **columns(f"{VERTIV}.1.1", {5: [1, 0], 9: [900, 0]}),
    **columns(f"{VERTIV}.2.1", {2: ["Phase A", "Phase B", "Phase A"], 8: [100, 200, 0]}),
    # Only one of the two PDUs has breakers, and the rows do not say which.
    **columns(f"{VERTIV}.3.1", {2: ["Circuit 1"], 4: [100]}),
}
EATON = {
    "534.6.6.7.3.5.1.4.0.1": 3000,
    **columns("534.6.6.7.3.3.1", {2: [3, 4, 2], 3: [24000, -1, 0], 4: [8250, 80, 7]}, ".0.1"),
    **columns("534.6.6.7.3.3.1", {2: [1], 4: [1000]}, ".1.1"),
    **rows("534.6.6.7.5.1.1.4.0", 4, 2, 5, 1),
    **rows("534.6.6.7.5.3.1.2.0", 0, 5, 0, 3),
    **columns("534.6.6.7.5.4.1", {2: [-1, 16000, -1, 16000], 3: [9, 50, 9, 4000]}, ".0"),
}


@pytest.fixture(scope="module")
def pdu(tmp_path_factory):
    with Snmpd(tmp_path_factory.mktemp("pdu")) as server:
        yield server


def snmp(port, preset, **keys):
    return table("snmp", port, community=SECRET, preset=preset) | keys


def described(status):
    """Return each circuit as the string `PDU.INLET NAME AMPERES/RATING LINES`."""
    return [
        f"{one.pdu}.{one.inlet} {one.circuit} {one.amperes}/{one.rating_amperes} "
        f"{'-'.join(one.lines)}".replace("None", "?").strip()
        for one in (status.currents.circuits if status.currents else ())
    ]


CASES = {
    "rpdu2": ("apc", RECORDED_AP8641, [
        "1.1 l1 6.5/24.0", "1.1 bank1 3.8/20.0 l1-n", "1.1 bank2 2.4/20.0 l1-n",
    ]),
    "rpdu": ("apc", RECORDED_AP7902B, ["1.1 l1 1.6/?", "1.1 bank1 0.0/?", "1.1 bank2 1.1/?"]),
    "rpdu2-chain": ("apc", APC_CHAIN, [
        "1.1 l1 1.0/?", "1.1 l2 ?/?", "1.1 l3 3.0/?", "1.1 bank1 1.5/20.0 l3-l1",
        "3.1 l1 4.0/?", "3.1 bank1 ?/?",
    ]),
    "easy-pdu": ("apc", {
        "318.1.1.30.2.1.1.7.1": 900, **columns("318.1.1.30.4.2.1", {2: [2], 3: [3], 5: [412]}),
    }, ["2.1 l3 4.12/?"]),
    "netshelter": ("apc", {
        "318.1.1.32.2.4.1.4.1": 4583, "318.1.1.32.3.4.1.5.1.1": 620,
        **columns("318.1.1.32.4.4.1", {3: ["B1", "NA"], 5: [231, 0]}, ".1"),
    }, ["1.1 l1 6.2/?", "1.1 bank1 2.31/?"]),
    "px3": ("raritan", RECORDED_PX3, ["1.1 l1 7.467/32.0"]),
    "px3-two-inlets": ("raritan", RARITAN_TWO_INLETS, [
        "1.1 l1 7.467/32.0", "1.2 l1 12.5/?", "1.2 l2 8.3/?", "1.2 l3 ?/?",
        "1.1 bank1 7.4/16.0 l1-l2", "1.2 bank2 5.1/20.0 l3-n", "1.? bank3 2.0/?",
    ]),
    "px3-without-digits": ("raritan", RECORDED_PX3 | {"13742.6.3.3.4.1.7.1.1.1": 99}, []),
    "px": ("raritan", {
        "13742.4.1.3.1.3.0": 800, "13742.4.1.21.2.1.3.1.1": 3900,
        **columns("13742.4.1.5.2.1", {4: [20000], 5: [1200]}),
    }, ["1.1 l1 3.9/?", "1.1 bank1 1.2/20.0"]),
    "sentry4": ("servertech", RECORDED_SENTRY4, [
        "1.1 l1 5.6/?", "1.1 l2 3.69/?", "1.1 l3 5.6/?",
        "2.1 l1 3.84/?", "2.1 l2 3.63/?", "2.1 l3 3.46/?",
    ]),
    "sentry4-two-cords": ("servertech", SENTRY4_TWO_CORDS, [
        "1.1 l1 29.0/30.0", "1.1 bank1 4.29/20.0 l3-l1", "1.1 bank2 ?/20.0 l2-n",
        "1.2 bank3 1.0/?",
    ]),
    "sentry3": ("servertech", RECORDED_SENTRY3, ["1.1 l1 10.7/30.0", "2.1 l1 10.03/30.0"]),
    "sentry3-two-infeeds": ("servertech", {
        "1718.3.1.6.0": 700, **rows("1718.3.2.2.1.7.1", 100, 200),
        **columns("1718.3.2.7.1", {7: [50, -1], 9: [20, -1]}, ".1.1"),
    }, ["1.? bank1 0.5/20.0", "1.? bank2 ?/?"]),
    "vertiv-delta": ("vertiv", RECORDED_VERTIV, [
        "1.1 l1 12.55/?", "1.1 l2 12.64/?", "1.1 l3 12.59/?", "1.1 bank1 4.67/?",
        "1.1 bank2 4.7/?", "1.1 bank3 4.66/?", "1.1 bank4 2.57/?", "1.1 bank5 2.56/?",
        "1.1 bank6 2.52/?",
    ]),
    "vertiv-lost-pdu": ("vertiv", VERTIV_WYE_CHAIN, ["1.1 l1 1.0/?", "1.1 l2 2.0/?", "2.1 l1 ?/?"]),
    "geist": ("vertiv", columns("21239.2.25.1", {4: [1], 8: [31], 10: [700], 16: [0]}), [
        "1.1 l1 3.1/?", "1.1 l2 0.0/?",
    ]),
    "epdu": ("eaton", EATON, [
        "1.1 l1 8.25/24.0", "1.1 l2 0.08/?", "1.1 bank1 0.05/16.0 l1-l2",
        "1.1 bank2 4.0/16.0 l2-n", "2.1 l1 1.0/?",
    ]),
    "nlogic": ("eaton", {
        "534.7.1.2.1.1.5.1": 800,
        **columns("534.7.1.2.2.1", {9: [1, 0], 10: [2400, 2400], 11: [331, 0]}, ".1"),
    }, ["1.1 l1 3.31/24.0"]),
}  # fmt: skip


@pytest.mark.parametrize("version", ["1", "2c"])
@pytest.mark.parametrize(("preset", "served", "expected"), CASES.values(), ids=CASES)
def test_each_product_line_reports_its_circuits(pdu, version, preset, served, expected):
    pdu.serve(served)
    keys = snmp(pdu.port, preset, version=version)

    status, without = poll_once(keys, with_currents=True), poll_once(keys)

    assert described(status) == expected
    assert (status.state, status.watts) == (without.state, without.watts)


def test_currents_are_read_over_snmpv3(pdu):
    pdu.serve(RECORDED_AP8641)
    login = {"username": "SHA", "auth_password": SECRET, "priv_password": SECRET}

    status = poll_once(table("snmp", pdu.port, preset="apc", **login), with_currents=True)

    assert (status.currents.line("l1").amperes, status.currents.bank(2).amperes) == (6.5, 2.4)
    assert (status.currents.line("l2"), status.currents.bank(1, pdu=2)) == (None, None)


@contextmanager
def relay(pdu):
    """Count the requests to a PDU, and drop those that contain `dropped`."""
    state, stopped = SimpleNamespace(count=0, dropped=None), threading.Event()
    with (
        socket.socket(type=socket.SOCK_DGRAM) as front,
        socket.socket(type=socket.SOCK_DGRAM) as back,
    ):
        front.bind(("127.0.0.1", 0))
        front.settimeout(0.05)
        back.connect(("127.0.0.1", pdu.port))
        back.settimeout(20)
        state.port = front.getsockname()[1]

        def forward():
            while not stopped.is_set():
                with suppress(TimeoutError):
                    request, sender = front.recvfrom(65536)
                    state.count += 1
                    if not (state.dropped and state.dropped in request):
                        back.send(request)
                        front.sendto(back.recv(65536), sender)

        thread = threading.Thread(target=forward)
        thread.start()
        try:
            yield state
        finally:
            stopped.set()
            thread.join()


def test_a_poll_adds_one_request_and_follows_the_pdu(pdu):
    pdu.serve(RECORDED_SENTRY4)
    with relay(pdu) as wire, polling(snmp(wire.port, "servertech"), with_currents=True) as poll:
        poll()
        pdu.serve({oid: value for oid, value in RECORDED_SENTRY4.items() if ".1.3.1.1." not in oid})
        wire.count = 0
        currents = poll().currents

    assert wire.count == 2
    assert (currents.line("l1").amperes, currents.line("l1", pdu=2).amperes) == (None, 3.84)


@pytest.mark.parametrize("lines", [{}, rows("1718.4.1.4.3.1.3.1.1", -1, -1, -1)])
def test_a_pdu_without_currents_is_rarely_asked_for_them(pdu, lines):
    now, counts = 0, {}
    pdu.serve({SENTRY_CORD: 900} | lines)
    with (
        relay(pdu) as wire,
        polling(snmp(wire.port, "servertech"), with_currents=True, clock=lambda: now) as poll,
    ):
        for now in range(0, 800, 10):
            wire.count = 0
            status = poll()
            assert (status.watts, status.currents) == (900, None)
            counts[now] = wire.count
        pdu.serve(RECORDED_SENTRY4)
        now += 600

        assert poll().currents.line("l2").amperes == 3.69
    asked_at = [second for second, count in counts.items() if count > min(counts.values())]
    assert asked_at == [0, 20, 50, 170, 770]


def test_unanswered_currents_expire_and_leave_the_watts(pdu):
    now = 0
    pdu.serve(RECORDED_AP8641)
    with (
        relay(pdu) as wire,
        polling(
            snmp(wire.port, "apc", timeout="2s"), with_currents=True, clock=lambda: now
        ) as poll,
    ):
        poll()
        wire.dropped = bytes([26, 8, 3, 1, 5])
        now = 9
        assert poll().currents.age_seconds == 9
        now = 11
        status = poll()

    assert (status.state, status.watts, status.currents) == ("ok", 1210, None)


def test_the_command_shows_the_currents(pdu, tmp_path):
    pdu.serve(APC_CHAIN)
    (tmp_path / "esnode.toml").write_text(config_text(snmp(pdu.port, "apc", timeout="20s")))

    text = run_esnode(tmp_path, "power", "meter", "test").stdout
    document = json.loads(run_esnode(tmp_path, "power", "meter", "test", "--json").stdout)

    assert "pdu 1 bank1 (l3-l1) 1.5 A rated 20 A" in " ".join(text.split())
    assert document["meters"][0]["currents"]["circuits"][1]["amperes"] is None
