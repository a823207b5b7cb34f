"""Every HTTPS client of a server outside the cluster accepts the certificates that curl accepts."""

from contextlib import closing
from pathlib import Path

import pytest
import trio

from esnode.base.clock import monotonic_seconds
from esnode.client import AgentRefused, AgentUnreachable, fetch
from esnode.control.alerts.formats import Message
from esnode.control.alerts.post import post
from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError
from esnode.control.schedulers.kubernetes.settings import KubernetesSettings
from esnode.power.recordings import RecordingError
from esnode.power.recordings.prometheus_api import PrometheusApi
from esnode.telemetry.collectors.app_http import Scraper
from esnode.telemetry.collectors.base import CollectFailed
from tests.support.builders.home_made_ca import HomeMadeCa
from tests.support.builders.meters import table
from tests.support.fakes.redfish import redfish_service
from tests.support.harness.third_party.meter_servers import poll_once

FAILURES = AgentRefused, AgentUnreachable, CollectFailed, KubernetesError, RecordingError


def redfish(url, ca_path):
    return poll_once(table("redfish", 0, target=url, role="node", ca_cert_path=ca_path)).reason


def remote_agent(url, ca_path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", ca_path)
        return fetch(url, "/").text


def model_server(url, ca_path):
    fetcher = Scraper(url, clock=monotonic_seconds, timeout_seconds=30, body_limit_bytes=1000)
    with pytest.MonkeyPatch.context() as patch, closing(fetcher):
        patch.setenv("SSL_CERT_FILE", ca_path)
        return fetcher.fetch().decode()


def webhook(url, ca_path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", ca_path)
        patch.setenv("no_proxy", "*")
        return trio.run(post, url, Message(b"", {}, 0), 30).failure


def prometheus(url, ca_path):
    with PrometheusApi(url, ca_path=ca_path) as api:
        return str(api.label_sets("up", 0, 1))


def kubernetes(url, ca_path):
    token = Path(ca_path).with_name("token")
    token.write_text("token")
    settings = KubernetesSettings(url=url, token_path=str(token), ca_path=ca_path, node_name="n1")
    return str(trio.run(KubernetesClient(settings).request, "GET", "/"))


def is_trusted(client, ca, server_context):
    """The server has no content for any client, so only the handshake can succeed."""
    with redfish_service({}, tls=server_context) as server:
        try:
            outcome = client(server.url, ca.path)
        except FAILURES as error:
            outcome = str(error)
    if server.requests or outcome == "HTTP 501":  # the server's answer to a POST
        return True
    assert "certificate" in outcome.lower()
    return False


@pytest.mark.parametrize(
    "client", [redfish, remote_agent, model_server, webhook, prometheus, kubernetes]
)
def test_home_made_ca_is_trusted_for_its_own_certificates_and_the_right_name(tmp_path, client):
    ca, other_ca = HomeMadeCa(tmp_path / "ca"), HomeMadeCa(tmp_path / "other")

    assert is_trusted(client, ca, ca.server_context())
    assert not is_trusted(client, ca, ca.server_context("127.0.0.2"))
    assert not is_trusted(client, ca, other_ca.server_context())
