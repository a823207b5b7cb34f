"""`cluster recover` reports which of a dead node's jobs were recovered, and which are missing.

It must also be right about stopped jobs, which a node's job count and a truncated job list leave
out.
"""

from types import SimpleNamespace

import pytest

from esnode import client
from esnode.sdk.cluster import recovery_missing
from esnode.sdk.cluster.recovery import wait_for_jobs
from esnode.sdk.cluster.recovery_missing import missing_jobs


def session_of_a_node_with_one_running_job():
    row = {
        "id": "dead",
        "version": "0.7.0",
        "last_heard_seconds": 20,
        "memory_used_ratio": {"age_seconds": 20},
        "jobs": {"running": 1, "queued": 0},
    }
    return SimpleNamespace(
        status=lambda: {"nodes": [row]},
        read_log=lambda: SimpleNamespace(log=SimpleNamespace(records=())),
    )


@pytest.mark.parametrize(("off", "is_warned"), [({"dead"}, False), ({"dead", "holder"}, True)])
def test_repeated_recovery_does_not_hide_a_missing_job(monkeypatch, off, is_warned):
    reclaim = SimpleNamespace(from_node=SimpleNamespace(hex=lambda: "dead"))
    commands = SimpleNamespace(reclaimed={"stopped-or-running": reclaim})
    monkeypatch.setattr(recovery_missing, "read_workload_commands", lambda _: commands)
    session = session_of_a_node_with_one_running_job()

    warnings = missing_jobs(session, ["dead"], {"members": [], "jobs": []}, off)

    assert ("may be MISSING" in warnings.get("dead", "")) == is_warned


@pytest.mark.parametrize(("state", "is_missing"), [("stopped", True), ("stopping", False)])
def test_stopped_job_does_not_hide_a_missing_running_job(state, is_missing):
    session = session_of_a_node_with_one_running_job()
    plan = {"members": [], "jobs": [{"id": "a", "from_node": "dead", "stopped_state": state}]}

    assert bool(missing_jobs(session, ["dead"], plan, {"dead"})) == is_missing


@pytest.mark.parametrize(
    ("rows", "more_count", "is_recovered"),
    [
        pytest.param([], 5, True, id="left out of a long list"),
        pytest.param([{"id": "a", "phase": "held"}], 5, False, id="still a backup"),
        pytest.param([], None, False, id="target does not respond"),
    ],
)
def test_stopped_job_that_the_target_does_not_list(monkeypatch, rows, more_count, is_recovered):
    listing = {"jobs": rows, "nodes": [{"node": "target", "more_count": more_count}]}
    monkeypatch.setattr(client, "request_document", lambda *_, **__: listing)
    job = {
        "id": "a",
        "to_node": "target",
        "to_name": "n2",
        "recovered_as": "stopped",
        "is_recovered": False,
        "reason": "",
    }

    wait_for_jobs(SimpleNamespace(endpoint=None), [job], 0.0)

    assert job["is_recovered"] == is_recovered
