"""`esnode cluster drain` says at once how many jobs are on the node, and why they remain."""

from pathlib import Path
from typing import Any

import pytest

from cluster.identity.credentials import load_operator
from cluster.status.conditions import Condition
from esnode.cli.cluster import drain
from esnode.model.readings.expected_gpus import ExpectedGpu, MissingGpu
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import Answer, fake_agent, of_cluster
from tests.support.harness.cluster.cluster_machines import new_machine

ID = "bbbbbb00" + "3" * 24
ONE_RUNS = {"running": 1, "migrating": 0, "held": 0, "queued": 0}
WHY = "it can neither save its state nor be run again"


def test_drain_prints_each_blocking_reason_promptly_and_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drain, "FOLLOW_SECONDS", 0.01)
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    keys = load_operator(machine.keys).authority_keys
    assert keys is not None
    flags = iter([[], [], ["draining"], ["draining"], ["draining"], ["drained"]])

    def status() -> Answer:
        drained = node("n3", id=ID) | {"flags": next(flags, ["drained"]), "jobs": ONE_RUNS}
        return 200, of_cluster(keys, status_document(drained))

    stays = {"job": "01jd00000000000000009f10d7", "name": "fixed", "reason": WHY}
    held = {"schema": "esnode.jobs_that_stay/1", "node": ID, "jobs": [stays]}
    answers: dict[str, Any] = {
        "/v1/cluster": status,
        f"/v1/migrations/held/{ID}": (200, held),
        f"/v1/cluster/drain-plan/{ID}": (200, {"schema": "esnode.drain_plan/1", "jobs": []}),
        f"/v1/control/nodes/{ID}?path=/v1/jobs": (200, {"schema": "esnode.jobs/1", "jobs": []}),
    }
    with fake_agent(machine.state, answers=answers, authority=keys.authority):
        result = machine.run("drain", "n3")

    assert result.exit_code == 0, result.output
    assert "Could not check whether jobs lost progress" in result.stderr  # an older agent
    assert result.stderr.splitlines()[-6:-1] == [
        "n3 has not acknowledged the drain yet",
        "n3 has jobs: 1 running",
        f"  fixed (009f10d7) is still there: {WHY}",
        "    Wait for the job to move or end, or stop it with `esnode job stop 009f10d7`.",
        "n3 is drained: no jobs or migrations remain",
    ]


IN_USE = {"job": "", "name": "GPU 1", "destination": "", "detail": "in use", "is_external": True}
BUSY = 200, {"schema": "esnode.drain_plan/1", "jobs": [IN_USE]}
EMPTY = 200, {"schema": "esnode.drain_plan/1", "jobs": []}
SILENT = 502, {"schema": "esnode.error/1", "error": "no answer", "code": "no-answer"}


@pytest.mark.parametrize(
    ("plans", "wait", "code", "verdict"),
    [
        ([BUSY], "100ms", 1, "n3 is NOT empty: other processes still use GPU 1. Stop them"),
        ([SILENT], "100ms", 1, "n3 may NOT be empty"),
        ([BUSY, SILENT, BUSY, EMPTY], "10m", 0, "n3 is drained"),
    ],
)
def test_drain_waits_until_no_other_process_uses_a_gpu(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, plans, wait: str, code: int, verdict: str
) -> None:
    monkeypatch.setattr(drain, "FOLLOW_SECONDS", 0.01)
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    keys = load_operator(machine.keys).authority_keys
    assert keys is not None
    drained = node("n3", id=ID) | {"flags": ["drained"], "jobs": dict.fromkeys(ONE_RUNS, 0)}
    status = of_cluster(keys, status_document(drained))
    remaining = iter(plans)
    answers: dict[str, Any] = {
        "/v1/cluster": (200, status),
        f"/v1/cluster/drain-plan/{ID}": lambda: next(remaining, plans[-1]),
        f"/v1/control/nodes/{ID}?path=/v1/jobs": (200, {"schema": "esnode.jobs/1", "jobs": []}),
    }
    with fake_agent(machine.state, answers=answers, authority=keys.authority):
        result = machine.run("drain", "n3", "--wait", wait)

    printed = " ".join(result.stderr.split())
    assert (result.exit_code, verdict in printed) == (code, True), result.output
    assert ("is drained" in printed) == (code == 0)
    assert next(remaining, None) is None


def drain_gpu(tmp_path, monkeypatch, *words, condition, scheduler=None):
    """Run a drain of n3, which has one GPU and this condition."""
    monkeypatch.setattr(drain, "FOLLOW_SECONDS", 0.01)
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    keys = load_operator(machine.keys).authority_keys
    status = {
        "schema": "esnode.status/1",
        "agent_version": "0.14.0",
        "gpus": [{"uuid": "GPU-a", "gpu": "0"}],
        "conditions": [condition.describe()],
    }
    answers = {
        "/v1/cluster": (200, of_cluster(keys, status_document(node("n3", id=ID)))),
        f"/v1/control/nodes/{ID}?path=/status": (200, status),
        f"/v1/cluster/drain-plan/{ID}/GPU-a": EMPTY,
    }
    if scheduler:
        document = {"schema": "esnode.scheduler/1", "scheduler": scheduler}
        answers[f"/v1/control/nodes/{ID}?path=/v1/scheduler"] = 200, document
    with fake_agent(machine.state, answers=answers, authority=keys.authority):
        return machine.run("drain", "n3", *words)


@pytest.mark.parametrize("scheduler", ["slurm", "kubernetes"])
@pytest.mark.parametrize(("option", "code"), [("--wait=1h", 1), ("--wait=0s", 0), ("--dry-run", 1)])
def test_gpu_drain_says_at_once_that_the_scheduler_still_uses_the_gpu(
    tmp_path, monkeypatch, scheduler, option, code
):
    notice = Condition.of("gpu_draining", subject="GPU-a")

    result = drain_gpu(
        tmp_path, monkeypatch, "--gpu=0", option, condition=notice, scheduler=scheduler
    )

    assert result.exit_code == code, result.output
    assert f"{scheduler.title()} still uses GPU 0 of n3" in result.output


@pytest.mark.parametrize(
    ("old_index", "gpu", "code", "text"),
    [
        (0, "0", 2, "the missing GPU-b had that index, and GPU-a has it now"),
        (1, "1", 2, "n3 has no GPU '1'; it has 0, GPU-b."),
        (0, "GPU-b", 0, ""),
        (0, "GPU-a", 0, ""),
        (1, "0", 0, ""),
    ],
)
def test_index_of_a_missing_gpu_never_drains_another(
    tmp_path, monkeypatch, old_index, gpu, code, text
):
    expected = ExpectedGpu(uuid="GPU-b", index=old_index, name="H100")
    missing = Condition.of(
        "gpu_missing", MissingGpu(expected=expected, reason="is gone").text, "GPU-b"
    )

    result = drain_gpu(tmp_path, monkeypatch, f"--gpu={gpu}", "--wait=0s", condition=missing)

    assert result.exit_code == code, result.output
    assert text in " ".join(result.output.split())
