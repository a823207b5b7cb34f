"""The Redfish client against BMCs and PDUs shaped by the DMTF schemas."""

import itertools
import ssl
import time

import pytest
import trustme

from tests.support.builders.meters import table
from tests.support.fakes.redfish import bmc, legacy_power, linked_pdus, reading, redfish_service
from tests.support.harness.meter_servers import SECRET, poll_once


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


@pytest.mark.parametrize(
    ("tree", "keys", "watts"),
    [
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
