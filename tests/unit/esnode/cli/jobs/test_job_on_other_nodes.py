"""Tests commands about a job that was submitted on this node and has since migrated."""

import datetime
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from cluster.migration.source import RESERVE_SECONDS
from esnode import client
from esnode.agent.api.routes.jobs import REFUSED
from esnode.base.clock import unix_seconds
from esnode.cli import cli, listings
from esnode.cli.jobs import migrate
from esnode.cli.jobs import wait as _wait
from esnode.cli.jobs.submit import command as submit
from esnode.client import AgentEndpoint
from esnode.federation.cluster_peers import RPC_TIMEOUT_SECONDS
from esnode.jobs.model import ids
from tests.support.fakes.agent_api import Answer, FakeAgent, fake_agent

JOB = "01jd0000000000000000000000"
GONE = {
    "schema": "esnode.job/1",
    "id": JOB,
    "name": "counter",
    "phase": "gone",
    "state": "gone",
    "result": None,
    "reason": "moved by root",
    "to_node": "n2",
}


def traced(phase: str, result: str | None = None, reason: str = "") -> Answer:
    """Return an agent's answer to where a job is now, for a job that has migrated to n3."""
    return 200, {
        "schema": "esnode.job_trace/1",
        "job": JOB,
        "name": "counter",
        "node": "c" * 32,
        "node_name": "n3",
        "phase": phase,
        "result": result,
        "reason": reason,
        "trouble": "",
    }


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAgent]:
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    refused = (409, {"error": "it has gone to n2", "code": REFUSED})
    answers: Any = {
        "/v1/jobs": (200, {"schema": "esnode.jobs/1", "jobs": [GONE]}),
        f"/v1/jobs/{JOB}": (200, GONE),
        f"/v1/jobs/{JOB}/trace": traced("running"),
        f"/v1/jobs/{JOB}/move": refused,
        f"/v1/jobs/{JOB}/stop": refused,
    }
    with fake_agent(tmp_path / "state", answers=answers) as agent:
        yield agent


def job_file(folder: Path) -> str:
    file = folder / "counter.yaml"
    file.write_text("name: counter\ncommand: [sleep, '9']\n")
    return str(file)


def run(*words: str) -> Result:
    return CliRunner().invoke(cli, list(words))


@pytest.mark.parametrize(
    ("end", "message", "code"),
    [
        pytest.param(("ended", "succeeded", "exit 0"), "succeeded, exit 0", 0, id="succeeded"),
        pytest.param(("ended", "failed", "exit 7"), "failed, exit 7", 1, id="failed"),
        pytest.param(("forgotten", None, "not known"), "lost, not known", 1, id="forgotten"),
    ],
)
def test_submit_wait_follows_a_job_to_other_nodes(
    agent: FakeAgent,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    end: tuple[str, str | None, str],
    message: str,
    code: int,
) -> None:
    monkeypatch.setattr(submit, "WATCH_ELSEWHERE_SECONDS", 0.01)
    monkeypatch.setattr(ids, "make_job_id", lambda *_: JOB)
    steps = iter([traced("running"), traced("handed"), traced(*end)])
    agent.answers["/v1/jobs"] = (200, GONE)
    agent.answers[f"/v1/jobs/{JOB}/trace"] = lambda: next(steps)

    done = run("job", "submit", "--wait", job_file(tmp_path))

    assert done.exit_code == code
    summary, *progress = [
        line for line in done.stderr.splitlines() if not line.startswith("note: ")
    ]
    assert summary.startswith("counter gets no GPU (add --gpus 1)")
    assert progress == ["is running on n3 ...", "is migrating from n3 ..."]
    assert done.stdout == f"counter ({JOB}): {message}\n"


@pytest.mark.parametrize(
    ("order", "hint"),
    [
        pytest.param(
            "migrate counter --to n1", f": run `esnode job migrate {JOB} --to n1` there", id="on"
        ),
        pytest.param("migrate counter --to n3", "", id="already-there"),
        pytest.param("job stop counter", f": run `esnode job stop {JOB}` there", id="stop"),
        pytest.param(
            "job stop --requeue counter",
            f": run `esnode job stop --requeue {JOB}` there",
            id="requeue",
        ),
        pytest.param("job cancel counter", f": run `esnode job cancel {JOB}` there", id="cancel"),
    ],
)
def test_command_on_a_migrated_job_names_its_node_and_a_hint(
    agent: FakeAgent, order: str, hint: str
) -> None:
    done = run(*order.split())

    assert done.exit_code == 1
    assert done.stderr == f"esnode: job {JOB} (counter) is running on n3{hint}\n"


def test_stop_of_a_job_ended_elsewhere_names_the_node(agent: FakeAgent) -> None:
    agent.answers[f"/v1/jobs/{JOB}/trace"] = traced("ended", "succeeded")

    assert run("job", "stop", "counter").stderr.endswith("(counter) ended on n3\n")


def test_logs_name_the_node_where_it_is_now(agent: FakeAgent) -> None:
    piece = {"text": "1\n", "cursor": "", "is_more": False, "has_gap": False, "is_live": False}
    logs = {"schema": "esnode.job_logs/1", **piece, "phase": "gone", "to_node": "n2"}
    agent.answers[f"/v1/jobs/{JOB}/logs?tail=65536"] = (200, logs)

    done = run("job", "logs", "counter")

    assert done.stdout == "1\n"
    hint = f"`esnode job logs {JOB}` there"
    assert done.stderr == (
        f"the job is running on n3: run {hint}; each node stores only its own part of the log\n"
    )


def test_failed_submit_is_not_a_usage_error(agent: FakeAgent, tmp_path: Path) -> None:
    refused = {"error": "not taken in: No space left on device", "code": REFUSED}
    agent.answers["/v1/jobs"] = (409, refused)

    done = run("job", "submit", job_file(tmp_path))

    assert done.exit_code == 1
    assert done.stderr == "esnode: not taken in: No space left on device\n"


@pytest.mark.parametrize(
    ("order", "path", "bound_seconds"),
    [
        pytest.param(("migrate", "counter"), "move", 3 * RESERVE_SECONDS, id="three-targets"),
        pytest.param(
            ("job", "where", "counter"), "whereabouts", RPC_TIMEOUT_SECONDS, id="everybody"
        ),
    ],
)
def test_client_timeout_exceeds_the_agents_fan_out_timeout(
    agent: FakeAgent,
    monkeypatch: pytest.MonkeyPatch,
    order: tuple[str, ...],
    path: str,
    bound_seconds: float,
) -> None:
    def listen(endpoint: AgentEndpoint, path: str, **options: Any) -> dict[str, Any]:
        waits[path.rpartition("/")[2]] = options.get("timeout_seconds", client.TIMEOUT_SECONDS)
        return ask(endpoint, path, **options)

    ask, waits = client.request_document, dict[str, float]()
    monkeypatch.setattr(client, "request_document", listen)

    run(*order)

    assert waits[path] > bound_seconds


def trip(**more: Any) -> dict[str, Any]:
    began_at = datetime.datetime.fromtimestamp(unix_seconds() - 45, datetime.UTC).isoformat()
    return {
        "job": JOB, "name": "counter", "decision": "d", "epoch": 1, "to_name": "n2",
        "step": "staging", "outcome": None, "reason": "moved by root", "detail": "",
        "began_at": began_at, "step_seconds": {"reserving": 1.0},
        "checkpoint_bytes": None, "verified_bytes": None, **more,
    }  # fmt: skip


def test_show_reports_an_unknown_state_if_the_trace_fails(agent: FakeAgent) -> None:
    times = "submitted_at", "started_at", "ended_at"
    usage = "cpu_seconds", "memory_bytes", "power_watts", "energy_joules", "tokens", "output_bytes"
    process = "priority", "main_pid", "restarts", "exit_code", "exit_signal"
    record = GONE | dict.fromkeys((*times, *usage, *process))
    record |= {"attempt": 1, "user": "root", "gpus": [], "gpu_count": 1, "waits": [], "trouble": ""}
    agent.answers[f"/v1/jobs/{JOB}"] = 200, record
    agent.answers[f"/v1/jobs/{JOB}/trace"] = 503, {"error": "the agent is stopping"}

    text = run("job", "show", "counter")
    document = json.loads(run("job", "show", "counter", "--json").stdout)

    assert "state unknown last node n2" in " ".join(text.stdout.split())
    assert "the agent is stopping" in text.stderr
    assert document["trouble"].startswith("the job's state is unknown; it was sent to n2: ")


def moves(*trips: dict[str, Any]) -> Answer:
    schema = {"schema": "esnode.migrations/1"}
    return 200, {**schema, "migrations": list(trips), "places": [], "held": []}


def test_stuck_migration_shows_its_start_time_and_error(agent: FakeAgent) -> None:
    agent.answers["/v1/migrations"] = moves(trip(detail="Connection refused"))

    done = run("migrations")

    assert "copying the checkpoint  45 s" in done.stdout
    assert "Connection refused" in done.stdout


def test_following_a_migration_prints_the_blocking_reason(
    agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(migrate, "POLL_SECONDS", 0.01)
    steps = iter([trip(detail="Connection refused"), trip(outcome="aborted", detail="gone")])
    agent.answers[f"/v1/jobs/{JOB}/move"] = moves(trip())
    agent.answers["/v1/migrations"] = lambda: moves(next(steps))

    done = run("migrate", "counter", "--to", "n2")

    assert done.stderr.splitlines()[:2] == [
        "counter: copying the checkpoint",
        "counter: copying the checkpoint: n2 is not fetching the checkpoint: Connection refused",
    ]


@pytest.mark.parametrize(
    ("order", "line"),
    [
        pytest.param(
            ("job", "submit", "--wait"),
            f"job {JOB} (counter) continues: follow it with `esnode job logs -f {JOB}`",
            id="submit",
        ),
        pytest.param(
            ("migrate", "counter"), "counter is still migrating to n2; see `esnode migrations`",
            id="migrate",
        ),
    ],
)  # fmt: skip
def test_interrupted_wait_reports_what_continues(
    agent: FakeAgent,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    order: tuple[str, ...],
    line: str,
) -> None:
    monkeypatch.setattr(time, "sleep", interrupt)
    agent.answers[f"/v1/jobs/{JOB}/move"] = moves(trip())
    if "--wait" in order:
        agent.answers["/v1/jobs"] = (200, GONE)
        order = (*order, job_file(tmp_path))

    done = run(*order)

    assert done.exit_code == 1
    assert line in done.stderr
    assert "Aborted" not in done.stderr


def interrupt(_: float) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    "order",
    [
        pytest.param(("job", "logs", "-f", "counter"), id="logs"),
        pytest.param(("jobs", "--local", "--watch"), id="jobs"),
        pytest.param(("audit", "tail", "--follow"), id="audit"),
    ],
)
def test_interrupted_follow_exits_zero(
    agent: FakeAgent, monkeypatch: pytest.MonkeyPatch, order: tuple[str, ...]
) -> None:
    monkeypatch.setattr(time, "sleep", interrupt)
    monkeypatch.setattr(listings, "fetch_jobs", lambda _: interrupt(0))
    piece = {"text": "1\n", "cursor": "c", "is_more": False, "has_gap": False, "is_live": True}
    piece["phase"] = "running"
    agent.answers[f"/v1/jobs/{JOB}/logs?tail=65536"] = (
        200,
        {"schema": "esnode.job_logs/1", **piece},
    )

    done = run(*order)

    assert (done.exit_code, "Aborted" in done.output) == (0, False)


def test_wait_outlasts_a_restart_of_the_agent(
    agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_wait, "WATCH_ELSEWHERE_SECONDS", 0.01)
    starting = 503, {"error": "the agent is starting", "code": "starting"}
    listed = agent.answers["/v1/jobs"]
    documents = iter([(starting, starting), (listed, (200, GONE))])

    def read_job():
        agent.answers["/v1/jobs"], document = next(documents)
        return document

    agent.answers[f"/v1/jobs/{JOB}"] = read_job
    agent.answers[f"/v1/jobs/{JOB}/trace"] = traced("ended", "succeeded", "exit 0")

    done = run("job", "wait", "counter")

    assert done.exit_code == 0, done.output
