"""The Redfish client against BMCs and PDUs shaped by the DMTF schemas."""

import itertools
import json
import ssl
import sysconfig
import time

import pytest
import trustme

from esnode.drivers.meters import base
from tests.support.builders.meters import config_text, table
from tests.support.fakes.redfish import (
    bmc,
    collection,
    legacy_power,
    link,
    linked_pdus,
    reading,
    redfish_service,
)
from tests.support.harness.agent.agents import run_esnode
from tests.support.harness.third_party.meter_servers import SECRET, poll_once, polling


def read(service, **keys):
    status = poll_once(table("redfish", 0, target=service.url, role="node") | keys)
    return status.reason if status.watts is None else status.watts


def chassis(watts, kind="RackMount"):
    return kind, {"EnvironmentMetrics": reading(watts)}


def drip():
    while True:
        time.sleep(0.05)
        yield b" "


TWO_SERVERS = bmc(a=chassis(900), b=chassis(400, "Sled"))
BOTH = {"EnvironmentMetrics": reading(None), "Power": legacy_power(344)}


def holding(tree, name, *systems):
    tree[f"Chassis/{name}"]["Links"] = {"ComputerSystems": [link(f"Systems/{s}") for s in systems]}
    return tree


def with_sensor(name, sensor, kind="Other"):
    """Return the Redfish resources of a BMC like that of a DGX H100.

    Its `Power` resource has no total draw, and the given sensor is one among hundreds.
    """
    sensors = "Chassis/DGX/Sensors"
    tree = bmc(DGX=(kind, {"Power": legacy_power(None), "Sensors": {}}), HGX_0=chassis(825))
    tree |= collection(sensors, *(f"PWR_GPU{n}" for n in range(300)), name)
    return tree | {f"{sensors}/{name}": sensor}


def with_supplies(*watts):
    path = "Chassis/a/PowerSubsystem/PowerSupplies"
    tree = bmc(a=("RackMount", {"PowerSubsystem": {"PowerSupplies": link(path)}}))
    tree |= collection(path, *range(len(watts) + 1))
    for index, value in enumerate(watts):
        tree[f"{path}/{index}"] = {"Metrics": link(f"{path}/{index}/Metrics")}
        tree[f"{path}/{index}/Metrics"] = {"InputPowerWatts": {"Reading": value}}
    return tree | {f"{path}/{len(watts)}": {"Status": {"State": "Absent"}}}


def with_legacy_supplies(*watts):
    supplies = [{"PowerInputWatts": value, "PowerCapacityWatts": 750} for value in watts]
    return bmc(a=("RackMount", {"Power": {"PowerSupplies": supplies}}))


def with_power(resource):
    return bmc(a=("RackMount", {"Power": resource}))


def with_ranged_supplies(*watts):
    """Return a BMC whose supplies state a rating only for each input voltage."""
    ranges = [{"OutputWattage": 500}, {"OutputWattage": 750}, {}]
    supplies = [{"PowerInputWatts": value, "InputRanges": ranges} for value in watts]
    return with_power(legacy_power(None) | {"PowerSupplies": supplies})


def with_huawei_supplies(*watts):
    supplies = [{"Oem": {"Huawei": {"PowerInputWatts": value}}} for value in watts]
    return with_power({"PowerSupplies": supplies})


FUJITSU = {"Oem": {"ts_fujitsu": {"ChassisPowerConsumption": {"CurrentPowerConsumptionW": 150}}}}
OTHER_VENDOR = with_power({"Oem": {"Acme": {"Draw": 410, "IsOn": True}}})
OTHER_VALUES = "/redfish/v1/Chassis/a/Power#/Oem/Acme"
POWER_SENSOR = {"ReadingType": "Power", "Reading": 1950}
PHASES = {"PolyPhasePowerWatts": {f"Line{n}ToNeutral": {"Reading": 100 * n} for n in (1, 2, 3)}}


@pytest.mark.parametrize(
    ("tree", "keys", "watts"),
    [
        (bmc(Chassis_0=chassis(1073, "Shelf"), HGX_GPU_0=chassis(540, "Module")), {}, 1073),
        (holding(bmc(a=chassis(9000, "Shelf"), b=chassis(800, "Other")), "b", "host"), {}, 800),
        (holding(bmc(a=chassis(800, "Enclosure")), "a", "host", "HGX_Baseboard_0"), {}, 800),
        (holding(bmc(a=chassis(900), b=chassis(400)), "a", "host"), {}, 900),
        (with_sensor("PWR_SYSTEM", POWER_SENSOR), {}, 1950),
        (with_sensor("power_total_power", POWER_SENSOR, "RackMount"), {}, 1950),
        (with_sensor("SystemBoardPwrConsumption", POWER_SENSOR), {}, 1950),
        (with_sensor("Sys_Power", {"ReadingUnits": "kW", "Reading": 1.5}), {}, 1500),
        (with_supplies(400, 380), {}, 780),
        (with_legacy_supplies(400, 380), {}, 780),
        (with_legacy_supplies(400, 0), {}, 400),
        (with_power(FUJITSU), {}, 150),
        (with_power(FUJITSU | legacy_power(None)), {}, 150),
        (with_power(FUJITSU | legacy_power(0)), {}, 150),
        (with_power(FUJITSU | legacy_power(156)), {}, 156),
        (with_power({"PowerControl": [], "Oem": {"Public": {"TotalPower": 520}}}), {}, 520),
        (with_ranged_supplies(600, 580), {}, 1180),
        (with_huawei_supplies(120, 130), {}, 250),
        (OTHER_VENDOR, {"path": f"{OTHER_VALUES}/Draw"}, 410),
        (bmc(a=("RackMount", {"Power": {"PowerControl": {"PowerConsumedWatts": "344"}}})), {}, 344),
        (bmc(a=("RackMount", BOTH | {"EnvironmentMetrics": reading(0)})), {}, 344),
        ({"M": PHASES}, {"path": "/redfish/v1/M"}, 600),
        (bmc(a=chassis(374)), {}, 374),
        (bmc(a=("RackMount", {"Power": legacy_power(344, 120, 30)})), {}, 344),
        (bmc(a=("RackMount", BOTH)), {}, 344),
        (bmc(HGX_0=chassis(5000), gpu=chassis(600, "Module"), a=chassis(7000)), {}, 7000),
        (bmc(frame=chassis(9000, "Enclosure"), a=chassis(700, "Blade")), {}, 700),
        (TWO_SERVERS, {"path": "/redfish/v1/Chassis/b/"}, 400),
        ({"S": {"Reading": 55, "ReadingUnits": "W"}}, {"path": "/redfish/v1/S"}, 55),
        ({"old": "/redfish/v1/new", "new": reading(5)}, {"path": "/redfish/v1/old"}, 5),
        (linked_pdus(6438, 1000, 500), {"role": "rack"}, 7938),
    ],
)
def test_power_is_read_from_each_redfish_layout(tree, keys, watts):
    with redfish_service(tree) as service:
        assert read(service, **keys) == watts


@pytest.mark.parametrize(
    ("tree", "keys", "reason"),
    [
        (TWO_SERVERS, {}, "several chassis"),
        (holding(bmc(a=chassis(9000, "Shelf")), "a", "host1", "host2"), {}, "no server chassis"),
        (bmc(a=chassis(9000, "Shelf"), b=chassis(None, "Sled")), {}, "no server chassis"),
        (bmc(backplane=chassis(40, "Other")), {}, "no server chassis"),
        (with_sensor("CPU_Total_Power", POWER_SENSOR), {}, "no server chassis"),
        (with_supplies(400, None), {}, "no server chassis"),
        (with_ranged_supplies(900, 900), {}, "no server chassis"),
        (with_huawei_supplies(120, None), {}, "no server chassis"),
        (OTHER_VENDOR, {}, "RESOURCE#/"),
        (OTHER_VENDOR, {"path": f"{OTHER_VALUES}/IsOn"}, "reports no power"),
        (with_legacy_supplies(900, 900), {}, "no server chassis"),
        (bmc(gpu=chassis(600, "Module"), a=chassis(None)), {}, "no server chassis"),
        (bmc(a=chassis(float("nan"))), {}, "no server chassis"),
        (bmc(a=chassis(374)), {"role": "rack"}, "no PDU"),
        (linked_pdus(6438, 1000, None), {"role": "rack"}, "no value"),
        (linked_pdus(None, 1000), {"role": "rack"}, "reports no power"),
        ({"S": {"Reading": 55, "ReadingUnits": "Cel"}}, {"path": "/redfish/v1/S"}, "no power"),
        ({"": "/redfish/v1/"}, {}, "loop"),
        ({"": lambda: [b"<html>"]}, {}, "not JSON"),
        ({"": lambda: [b"[" * 100_000]}, {}, "not JSON"),
        ({"": lambda: itertools.repeat(b" " * 65536)}, {}, "larger than 1 MiB"),
        ({"": drip}, {"timeout": "0.3s"}, "no complete response"),
    ],
)
def test_unusable_reading_is_unknown_with_a_reason(tree, keys, reason):
    with redfish_service(tree) as service:
        assert reason in read(service, **keys)


def test_links_and_redirects_to_another_server_are_not_followed():
    with redfish_service({}) as other:
        for url in (other.url, other.url.removeprefix("http:")):
            for root in (url, {"Chassis": {"@odata.id": url}}):
                with redfish_service({"": root}) as service:
                    assert "another host" in read(service)
        assert other.requests == []


def test_credentials_and_private_ca_are_applied(tmp_path):
    certificate, pinned = trustme.CA().issue_cert("bmc.example"), str(tmp_path / "bmc.pem")
    certificate.cert_chain_pems[0].write_to_path(pinned)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate.configure_cert(tls)
    login = {"username": "esnode", "password": SECRET}
    with redfish_service(bmc(a=chassis(374)), f"esnode:{SECRET}", tls) as service:
        assert "set ca_cert_path" in read(service, **login)
        assert "mismatch" in read(service, **login, ca_cert_path=pinned)
        assert "ca_cert_path: No such file" in read(service, ca_cert_path=f"{pinned}.missing")
        assert service.requests == []
        assert read(service, **login, ca_cert_path=pinned, verify_hostname=False) == 374
        assert read(service, **login, verify_tls=False) == 374
        assert "HTTP 401" in read(service, username="esnode", password="hunter2", verify_tls=False)


def use_cipher_list(monkeypatch, *, is_system_policy):
    """Limit clients to forward-secret AEAD ciphers, as Python's default or a system policy does."""
    create, get_config_var = base.client_context, sysconfig.get_config_var

    def restricted(ca_path):
        context = create(ca_path)
        context.set_ciphers("@SECLEVEL=2:ECDH+AESGCM")
        return context

    build = {"PY_SSL_DEFAULT_CIPHERS": 2 if is_system_policy else 1}
    monkeypatch.setattr(base, "client_context", restricted)
    monkeypatch.setattr(
        sysconfig, "get_config_var", lambda name: build.get(name) or get_config_var(name)
    )


def old_bmc(cipher):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority = trustme.CA(key_type=trustme.KeyType.RSA)
    authority.issue_cert("127.0.0.1", key_type=trustme.KeyType.RSA).configure_cert(tls)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.set_ciphers(cipher)
    return redfish_service(bmc(a=chassis(374)), tls=tls)


@pytest.mark.parametrize("cipher", ["AES256-GCM-SHA384", "ECDHE-RSA-AES256-SHA", "AES256-SHA"])
def test_bmc_with_only_an_older_cipher_is_read(monkeypatch, cipher):
    use_cipher_list(monkeypatch, is_system_policy=False)
    with old_bmc(cipher) as service:
        assert "set ca_cert_path" in read(service)
        assert read(service, verify_tls=False) == 374


def test_cipher_that_the_systems_policy_excludes_stays_refused(monkeypatch):
    use_cipher_list(monkeypatch, is_system_policy=True)
    with old_bmc("AES256-SHA") as service:
        assert "TLS 1.2 or later" in read(service, verify_tls=False)
        assert service.requests == []


def test_server_at_zero_watts_is_unknown_until_its_bmc_measures():
    with (
        redfish_service(with_power(legacy_power(0))) as service,
        polling(table("redfish", 0, target=service.url, role="node")) as poll,
    ):
        status = poll()
        assert (status.state, status.watts) == ("invalid", None)
        assert "no power sensor" in status.reason
        assert [point.value for point in status.points] == [None]

        service.tree["Chassis/a/Power"] = legacy_power(210)
        assert poll().watts == 210


def test_meter_test_says_that_a_node_at_zero_watts_is_ignored(tmp_path):
    with redfish_service({"Outlet": reading(0)}) as service:
        outlet = table("redfish", 0, target=service.url, role="node", path="/redfish/v1/Outlet")
        config = tmp_path / "esnode.toml"
        config.write_text(config_text(outlet | {"timeout": "20s"}))
        result = run_esnode(tmp_path, "power", "meter", "test", "--config", str(config))

    assert "ok: 0 W" in result.stdout
    assert "ignores a node's meters while their sum is 0 W" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("enclosures", [1, 16], ids=["older than max_age", "abandoned"])
def test_meter_test_passes_although_the_discovery_is_slow(tmp_path, enclosures):
    def slowly(resource):
        def answer():
            time.sleep(1)
            yield json.dumps(resource).encode()

        return answer

    bays = {f"bay{number}": ("Enclosure", {}) for number in range(enclosures)}
    tree = bmc(server=("RackMount", {"Power": legacy_power(812)}), **bays)
    with redfish_service({path: slowly(resource) for path, resource in tree.items()}) as service:
        timing = {"timeout": "3s", "interval": "1s", "max_age": "4s"}
        meter = table("redfish", 0, target=service.url, role="node", **timing)
        (config := tmp_path / "esnode.toml").write_text(config_text(meter))
        result = run_esnode(tmp_path, "power", "meter", "test", "--config", str(config))

    assert "ok: 812 W" in result.stdout, result.stdout + result.stderr
    assert result.returncode == 0
