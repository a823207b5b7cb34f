"""A node tells its peers the address of its metrics endpoint, for Prometheus' service discovery."""

import pytest

from cluster.base.structs import replace
from cluster.status.model import MetricsEndpoint, NodeState
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.federation.discovery import ScrapeTargets, metrics_endpoint_of
from tests.support.builders.cluster_known import known, member


def received(endpoint):
    state = NodeState(agent_version="1", metrics_endpoint=endpoint)
    return decode_node_state(encode_node_state(state)).metrics_endpoint


@pytest.mark.parametrize(
    ("url", "endpoint"),
    [
        ("http://0.0.0.0:9100", MetricsEndpoint(port=9100)),
        ("http://127.0.0.1:9101", MetricsEndpoint(port=9101)),
        ("https://[::]:443", MetricsEndpoint(port=443, is_tls=True)),
        ("http://[fd00::7]:9100", MetricsEndpoint(port=9100, host="fd00::7")),
    ],
)
def test_peers_learn_the_port_the_scheme_and_a_routable_host(url, endpoint):
    assert received(metrics_endpoint_of(url)) == endpoint


def test_an_invalid_port_does_not_discard_the_state():
    assert received(MetricsEndpoint(port=70_000)) is None


@pytest.mark.parametrize(("host", "count"), [("192.0.2.1", 1), ("192.0.2.2", 2)])
def test_port_is_assumed_only_for_a_member_on_another_machine(host, count):
    snapshot = known(replace(member(2), address=f"{host}:7001"))

    groups = ScrapeTargets().describe(replace(snapshot, address="192.0.2.1:7000", reported={}))

    assert len({target for group in groups for target in group["targets"]}) == len(groups) == count
