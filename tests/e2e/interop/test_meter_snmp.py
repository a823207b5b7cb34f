"""The SNMP client against net-snmp's agent."""

import json
import sys

import pytest

from tests.conftest import SHARED_FIXTURES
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

APC, APC_PHASE, APC_OLD = "318.1.1.26.4.3.1.5", "318.1.1.26.6.3.1.7", "318.1.1.12.1.16.0"
INLET, DIGITS = "13742.6.5.2.3.1", "13742.6.3.3.4.1.7"
EATON = "534.6.6.7.3.4.1"


def rows(column, *values):
    return {f"{column}.{index}": value for index, value in enumerate(values, start=1)}


@pytest.fixture(scope="module")
def pdu(tmp_path_factory):
    with Snmpd(tmp_path_factory.mktemp("pdu")) as server:
        yield server


def v2(pdu, **keys):
    return table("snmp", pdu.port, community=SECRET, preset="servertech") | keys


def v3(pdu, auth="SHA", priv="AES", **keys):
    login = {"username": auth, "auth_protocol": auth, "priv_protocol": priv}
    passwords = {"auth_password": SECRET, "priv_password": SECRET}
    return table("snmp", pdu.port, preset="servertech") | login | passwords | keys


@pytest.mark.parametrize(
    ("preset", "served", "expected"),
    [
        ("apc", rows(APC, 121) | rows(APC_PHASE, 122), 1210),
        ("apc", rows(APC, -1) | rows(APC_PHASE, -1) | {APC_OLD: 192}, 192),
        ("apc", rows(APC, 100, 0, 250), 3500),
        ("apc", rows(APC, 100, -1) | {APC_OLD: 1000}, "partial"),
        ("apc", rows(APC_PHASE, 10, 20, 30), 600),
        ("apc", rows(APC, -1) | {APC_OLD: -1}, "invalid"),
        ("apc", rows(APC, 2**31 - 1), "invalid"),
        ("apc", {SENTRY_CORD: 900}, "invalid"),
        ("raritan", rows(f"{INLET}.4.1.1", 7467, 0, 0, 229, 1665) | {f"{DIGITS}.1.1.5": 0}, 1665),
        (
            "raritan",
            {f"{INLET}.4.1.1.5": 12345, f"{INLET}.4.1.1.15": 7, f"{DIGITS}.1.1.5": 1},
            1234.5,
        ),
        ("raritan", {f"{INLET}.4.1.1.5": 12345}, "invalid"),
        (
            "raritan",
            {f"{INLET}.4.1.1.5": 0, f"{INLET}.2.1.1.5": 2, f"{DIGITS}.1.1.5": 0},
            "invalid",
        ),
        ("raritan", {"13742.6.5.2.4.1.4.1.1.1.5": 9000, "13742.6.3.3.6.1.7.1.1.1.5": 1}, 900),
        ("servertech", rows("1718.4.1.5.3.1.8.1.1", 400, -1, 800), "partial"),
        ("servertech", rows("1718.3.2.2.1.12.1", 300, 400) | {"1718.3.1.6.0": 700}, 700),
        ("servertech", {"1718.3.1.6.0": 700}, 700),
        ("vertiv", rows("21239.5.2.3.1.1.9", 24000) | rows("21239.5.2.3.2.1.12", 8000), 24000),
        ("eaton", {"534.6.6.7.3.5.1.4.0.1": 3000, "534.6.6.7.3.5.1.4.1.1": 500}, 3500),
        ("eaton", rows(f"{EATON}.4.0.1", 10, 20, 30, 61) | rows(f"{EATON}.2.0.1", 1, 2, 3, 4), 61),
        ("eaton", rows(f"{EATON}.4.0.1", 10, 20, 30, -1) | rows(f"{EATON}.2.0.1", 1, 2, 3, 4), 60),
    ],
)
def test_each_preset_reads_its_pdu(pdu, preset, served, expected):
    pdu.serve(served)
    status = poll_once(v2(pdu, preset=preset))

    assert (status.state if status.watts is None else status.watts) == expected, status


@pytest.mark.parametrize(
    ("walk", "preset", "watts"),
    [("sentry4", "servertech", 2966), ("vertiv-pdu_mn03edr1", "vertiv", 4399)],
)
def test_presets_read_walks_recorded_by_librenms(pdu, walk, preset, watts):
    path = SHARED_FIXTURES / "pdu" / f"{walk}.snmprec"
    if not path.exists():
        pytest.skip("the recorded walks are not available")
    lines = (line.removeprefix("1.3.6.1.4.1.").split("|") for line in path.read_text().split())
    pdu.serve({oid: int(value) for oid, _, value in lines})

    assert poll_once(v2(pdu, preset=preset)).watts == watts


def test_a_linked_unit_that_vanishes_makes_the_total_unknown(pdu):
    results = []
    with polling(v2(pdu, preset="apc")) as poll:
        for served in (rows(APC, 10, 20), rows(APC, 10), {APC_OLD: 100}, rows(APC, 10, 30)):
            pdu.serve(served)
            results.append(poll().watts)

    assert results == [300, None, None, 400]


@pytest.mark.parametrize("version", ["1", "v2c"])
def test_configured_oids_are_read_and_scaled(pdu, version):
    pdu.serve(rows("9.9", 15, 2301))
    oids = [
        ".1.3.6.1.4.1.9.9.1:power:100",
        "1.3.6.1.4.1.9.9.2:voltage:0.1",
        "1.3.6.1.4.1.9.8:other",
    ]
    status = poll_once(table("snmp", pdu.port, community=SECRET, oids=oids, version=version))

    assert status.watts == 1500
    assert [point.value for point in status.points] == [1500, pytest.approx(230.1), None]


@pytest.mark.parametrize(("auth", "priv"), Snmpd.USERS)
def test_snmpv3_reads_with_each_auth_and_privacy_protocol(pdu, auth, priv):
    pdu.serve({SENTRY_CORD: 900})

    assert poll_once(v3(pdu, auth, priv)).watts == 900


def test_wrong_credentials_name_the_key(pdu):
    for wrong, key in (
        (v2(pdu, community="hunter2-wrong", timeout="0.3s"), "community"),
        (v3(pdu, auth_password="hunter2-wrong"), "auth_password"),
        (v3(pdu, priv_password="hunter2-wrong", timeout="0.3s"), "priv_password"),
        (v3(pdu, username="nobody"), "username"),
    ):
        status = poll_once(wrong)
        assert (status.watts, key in status.reason) == (None, True), status


def test_a_missing_library_names_the_python_that_has_it(pdu, monkeypatch):
    monkeypatch.delitem(sys.modules, "esnode.drivers.meters.snmp", raising=False)
    monkeypatch.setitem(sys.modules, "gufo", None)

    status = poll_once(v2(pdu))

    assert status.state == "misconfigured"
    assert "'esnode[meters]' with Python 3.14 on Linux" in status.reason


def test_a_value_expires_after_the_device_dies_and_returns_with_it(tmp_path):
    now = 0
    with Snmpd(tmp_path) as pdu, polling(v3(pdu, timeout="2s"), clock=lambda: now) as poll:
        pdu.serve({SENTRY_CORD: 900})
        assert poll().watts == 900
        pdu.stop()
        now = 9
        assert poll().age_seconds == 9
        now = 11
        assert (poll().state, poll().watts) == ("unreachable", None)
        for _ in range(2):  # the second restart ends an open session
            pdu.start()
            now += 60
            assert 900 in (poll().watts, poll().watts)
            pdu.stop()


def test_the_command_shows_each_meter_and_no_secret(pdu, tmp_path):
    pdu.serve({SENTRY_CORD: 1701})
    (tmp_path / "community").write_text(f"{SECRET}\n")
    common = table("snmp", pdu.port, preset="servertech")
    (tmp_path / "esnode.toml").write_text(
        config_text(
            common | {"id": "file", "community_file": "$HOME/community"},
            common | {"id": "variable", "role": "it", "community": "${COMMUNITY}"},
            common | {"id": "lost", "role": "node", "community_file": "hunter2-missing"},
        )
    )

    def run(*words):
        done = run_esnode(tmp_path, "power", "meter", "test", *words, COMMUNITY=SECRET)
        assert "hunter2" not in done.stdout + done.stderr
        return done

    everything, selected = run(), run("file", "variable", "--json")
    assert (everything.returncode, selected.returncode, run("typo").returncode) == (1, 0, 2)
    assert "ok: 1,701 W" in everything.stdout
    assert "community_file: No such file" in everything.stdout
    assert [meter["watts"] for meter in json.loads(selected.stdout)["meters"]] == [1701, 1701]
