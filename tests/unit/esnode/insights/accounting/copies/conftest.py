"""A cluster whose clock stands a minute after the nodes' last usage."""

import pytest

from esnode.insights.accounting import collector
from esnode.insights.accounting.copies import holder, sender
from tests.support.harness.control.usage_cluster import COPIED_UNTIL, UsageCluster


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(collector, "unix_seconds", lambda: COPIED_UNTIL + 60)
    monkeypatch.setattr(holder, "unix_seconds", lambda: COPIED_UNTIL)
    monkeypatch.setattr(sender, "_FINISH_SECONDS", 600)
    return UsageCluster(tmp_path)
