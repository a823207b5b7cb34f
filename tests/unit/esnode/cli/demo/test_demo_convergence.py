"""The demo treats its cluster as formed even if a node is briefly suspected while
the agents start.
"""

from pathlib import Path

import pytest

from esnode.cli.demo.cluster import DemoCluster, DemoNode
from tests.support.builders.cluster_documents import node, status_document


def test_demo_settles_despite_suspicion_during_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    document = status_document(node("n1"), node("n2", state="degraded"))
    monkeypatch.setattr(DemoNode, "is_running", True)
    monkeypatch.setattr(DemoNode, "ask", lambda *_: document)
    monkeypatch.setattr("esnode.cli.demo.cluster.SETTLE_SECONDS", 0.2)

    demo = DemoCluster(tmp_path, nodes=2, racks=1, hardware="h100x2")

    assert demo.settled() == document
