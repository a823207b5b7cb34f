"""If a node cannot talk to its cluster, its usage report lists all other nodes as missing."""

import json
from types import SimpleNamespace

import pytest

from cluster.base.files import node_folder
from esnode.agent.api.routes.report import ReportApi
from esnode.agent.api.web import Request
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.service import UNAVAILABLE


@pytest.mark.parametrize(
    ("is_member", "code", "reason"),
    [
        (False, "no-cluster", None),
        (True, "withdrawn", None),
        (True, "no-cluster", "the cluster service is starting"),
        (True, UNAVAILABLE, "the cluster service cannot run: the port is in use"),
    ],
)
async def test_report_names_the_other_nodes_as_missing(tmp_path, is_member, code, reason):
    if is_member:
        node_folder(tmp_path).mkdir()
    cluster = SimpleNamespace(host=None, error_code=code, error="the port is in use")

    response = await ReportApi(None, ClusterPeers(cluster, tmp_path)).get(Request({"headers": []}))

    assert json.loads(response.body)["unreachable"].get("the other nodes") == reason
