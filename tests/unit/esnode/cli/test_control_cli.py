"""Tests `esnode control` and `esnode why`, which show and pause the agent's automatic actions.

They use the agent's socket, or its files if the agent is down.
"""

import json
import weakref
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest
import trio
from click.testing import CliRunner, Result

from esnode.agent.api.request_body import BadRequest
from esnode.agent.api.routes.guardrails import add_guardrail_controls, add_guardrail_views
from esnode.agent.api.web import App, Response
from esnode.cli import cli
from esnode.cli.control import status_lines
from esnode.control import audit
from esnode.control.audit import AuditEntry
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.rules import EVERYTHING
from esnode.control.guardrails.types import Mode
from esnode.control.kill_switch import read_pauses
from esnode.control.stats import count_control
from tests.support.builders.action_cases import proposal
from tests.support.harness.control.executor_bench import Bench

PATH = "/v1/control/rules"


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))


def run(folder: Path, *words: str) -> Result:
    return CliRunner().invoke(cli, ["--state-dir", str(folder), *words])


def client_of(executor: ActionExecutor) -> httpx.AsyncClient:
    app = App()
    add_guardrail_views(app, executor)
    add_guardrail_controls(app, executor)

    app.explain(BadRequest, lambda error: Response(str(error), 400))
    transport = httpx.ASGITransport(app=app)
    return httpx.AsyncClient(transport=transport, base_url="http://node")


@asynccontextmanager
async def living(
    folder: Path, mode: Mode = Mode.ENFORCE
) -> AsyncIterator[tuple[Bench, ActionExecutor]]:
    bench = Bench(folder)
    async with bench.life(mode) as executor:
        yield bench, executor


async def test_control_document_has_modes_budgets_and_decisions(tmp_path: Path) -> None:
    async with living(tmp_path) as (_, executor):
        await executor.authorize(proposal())
        document = (await client_of(executor).get(PATH)).json()

    cooling = next(one for one in document["features"] if one["name"] == "cooling")
    (decision,) = document["decisions"]
    assert document["schema"] == "esnode.control/1"
    assert (cooling["mode"], cooling["budget_remaining"]) == ("enforce", 99)
    assert (decision["word"], decision["target"]) == ("do", "gpu GPU-a")
    assert decision["evidence"] == ["temperature 91 C (gpu, 1 s ago)"]


async def test_pause_and_resume_requests_take_effect(tmp_path: Path) -> None:
    async with living(tmp_path) as (_, executor):
        client = client_of(executor)
        paused = await client.post(
            f"{PATH}/pause", content=json.dumps({"feature": "cooling", "reason": "fans"})
        )
        document = paused.json()
        pause = executor.guardrails.pause_of("cooling")
        await client.post(f"{PATH}/resume", content="{}")
        after = executor.guardrails.pause_of("cooling")

    assert pause is not None
    assert pause.reason == "fans"
    assert after is None
    assert any("paused: by 'somebody'" in line for line in status_lines(document))


@pytest.mark.parametrize(
    ("verb", "order"),
    [
        pytest.param("pause", {"feature": "nothing"}, id="no-such-feature"),
        pytest.param("undo", {"lease": "act-9"}, id="no-such-lease"),
    ],
)
async def test_request_for_unknown_controller_or_lease_is_refused(
    tmp_path: Path, verb: str, order: dict[str, str]
) -> None:
    async with living(tmp_path) as (_, executor):
        answer = await client_of(executor).post(f"{PATH}/{verb}", content=json.dumps(order))

    assert answer.status_code == 400
    assert ("unknown controller" if verb == "pause" else "not an active lease") in answer.text


async def test_control_stats_count_modes_actions_and_skips(tmp_path: Path) -> None:
    async with living(tmp_path, Mode.OBSERVE) as (bench, executor):
        await executor.authorize(proposal())
        await executor.authorize(proposal("reaping"))
        stats = count_control(executor.guardrails, bench.now)

    assert (("cooling", "observe"), True) in stats.modes
    assert stats.actions_total == ((("cooling", "observe", "would"), 1),)
    assert stats.skipped_total == ((("reaping", "dwell"), 1),)


def test_pause_and_resume_use_files_when_the_agent_is_down(tmp_path: Path) -> None:
    paused = run(tmp_path, "control", "pause", "thermal", "--reason", "fans are changed")
    found = read_pauses(tmp_path / "control")
    resumed = run(tmp_path, "control", "resume")

    assert paused.exit_code == 0
    assert "takes effect when the agent starts" in paused.stdout
    assert found["thermal"].reason == "fans are changed"
    assert resumed.exit_code == 0
    assert read_pauses(tmp_path / "control") == {}


def test_pause_says_what_it_does_not_pause(tmp_path: Path) -> None:
    text = run(tmp_path, "control", "pause").stdout

    assert "Not paused: other nodes, running jobs, and rack power" in text


def test_offline_pause_of_unknown_controller_is_refused(tmp_path: Path) -> None:
    result = run(tmp_path, "control", "pause", "thermals")

    assert result.exit_code == 2
    assert "there are thermal, preemption" in result.stderr


@pytest.mark.parametrize("words", [("status",), ("plan",), ("undo", "--all")])
def test_command_needing_the_agent_gives_one_line_error(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    result = run(tmp_path, "control", *words)

    assert result.exit_code == 3
    assert result.stderr.count("\n") == 1


def test_undo_needs_one_lease_or_all(tmp_path: Path) -> None:
    assert run(tmp_path, "control", "undo").exit_code == 2
    assert run(tmp_path, "control", "undo", "act-1", "--all").exit_code == 2


def test_why_reads_audit_files_when_the_agent_is_down(tmp_path: Path) -> None:
    async def act() -> None:
        async with living(tmp_path) as (_, executor):
            await executor.authorize(proposal())
            await executor.pause(EVERYTHING, reason="r", by="alice")

    trio.run(act)

    known = run(tmp_path, "why", "GPU-a")
    unknown = run(tmp_path, "why", "GPU-z9")

    assert known.exit_code == 0
    assert "cooling: drain: gpu GPU-a" in known.stdout
    assert "showing the audit log only" in known.stderr
    assert unknown.exit_code == 1


def test_why_keeps_no_more_lines_than_it_prints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Fields(dict[str, object]):
        """A dictionary that allows weak references, so that live instances can be counted."""

    alive: weakref.WeakValueDictionary[int, Fields] = weakref.WeakValueDictionary()
    most = 0

    def many(folder: Path) -> Iterator[AuditEntry]:
        nonlocal most
        for number in range(200):
            fields = Fields(id=f"act-{number}", target="gpu GPU-a")
            alive[number] = fields
            most = max(most, len(alive))
            yield AuditEntry(file="audit.log", line_number=number, fields=fields)
            del fields

    monkeypatch.setattr(audit.reader, "read_entries", many)

    known = run(tmp_path, "why", "GPU-a", "-n", "3")

    assert known.stdout.count("act-") == 3
    assert "act-199" in known.stdout
    assert most < 10
