"""Tests `esnode cluster status`, `cluster events` and `racks` for given responses of an agent."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.builders.cluster_documents import node, rack, small_cluster, status_document
from tests.support.fakes.agent_api import NO_CLUSTER, FakeAgent, fake_agent
from tests.support.harness.cluster.cluster_machines import Machine, new_machine

HEALTHY = status_document(node("n01"), node("n02", rack="r02"))


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return new_machine(tmp_path, monkeypatch)


@pytest.fixture
def agent(machine: Machine) -> Iterator[FakeAgent]:
    with fake_agent(machine.state, answers={"/v1/cluster": (200, HEALTHY)}) as agent:
        machine.agent_url = agent.url
        yield agent


@pytest.mark.parametrize(
    ("state", "code"),
    [
        pytest.param("healthy", 0, id="healthy"),
        pytest.param("degraded", 1, id="degraded"),
        pytest.param("isolated", 5, id="isolated"),
    ],
)
def test_exit_code_reflects_cluster_health(
    machine: Machine, agent: FakeAgent, state: str, code: int
) -> None:
    agent.answers["/v1/cluster"] = (200, status_document(node("n01"), state=state))

    assert machine.run("status").exit_code == code
    assert machine.run("status", "--json").exit_code == code
    assert machine.esnode("nodes").exit_code == code


def test_piped_status_is_complete_and_uncolored(machine: Machine, agent: FakeAgent) -> None:
    agent.answers["/v1/cluster"] = (200, small_cluster())

    result = machine.run("status")

    assert result.exit_code == 1
    assert result.stdout.startswith("CLUSTER prod-a (7c1e0000)  degraded")
    assert "stale,suspected-by-2" in result.stdout
    assert "! critical: n09: no answer for 6 minutes (for 6m)" in result.stdout
    assert "\x1b" not in result.stdout


@pytest.mark.parametrize(("is_binding", "has_table"), [(True, True), (False, False)])
def test_table_of_domains_appears_only_with_a_notable_phase(
    machine: Machine, agent: FakeAgent, is_binding: bool, has_table: bool
) -> None:
    phase = {"id": "phase:r01.l1", "racks": [], "grade": "A", "is_binding": is_binding}
    phase |= {"budget_watts": 2000, "peak_watts": None, "limit_watts": None}
    phase |= {"draw_watts": 1500, "is_draw_complete": True, "caps_watts": 1900}
    agent.answers["/v1/cluster"] = (200, HEALTHY | {"domains": [phase]})

    result = machine.run("status")

    assert (result.exit_code, "DOMAIN" in result.stdout) == (0, has_table), result.output


def test_the_json_is_the_agents_document(machine: Machine, agent: FakeAgent) -> None:
    assert json.loads(machine.run("status", "--json").stdout) == HEALTHY


@pytest.mark.parametrize(
    ("words", "names"),
    [
        pytest.param(("--filter", "rack=r02"), ["n02"], id="filter"),
        pytest.param(("--sort", "-node"), ["n02", "n01"], id="sort"),
    ],
)
def test_filter_and_sort_apply_to_json(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], names: list[str]
) -> None:
    document = json.loads(machine.run("status", "--json", *words).stdout)

    assert [one["name"] for one in document["nodes"]] == names


def test_options_select_columns_sections_and_headers(machine: Machine, agent: FakeAgent) -> None:
    agent.answers["/v1/cluster"] = (200, small_cluster() | {"warnings": []})

    nodes = machine.run("status", "--nodes", "--columns", "node,draw,id", "--no-header")
    racks = machine.run("status", "--racks", "--columns", "rack,draw", "--units", "w")
    summary = machine.run("status", "--summary")

    assert nodes.stdout.split() == [
        "n01", "3.21kW", "0000cf55", "n05", "2.90kW?", "0000d355", "n09", "-", "0000d755",
    ]  # fmt: skip
    assert racks.stdout.split() == ["RACK", "DRAW", "r01", "12,900", "r02", "~9,800?"]
    assert len(summary.stdout.splitlines()) == 5


def test_one_node_is_shown_by_name_or_by_the_beginning_of_its_id(
    machine: Machine, agent: FakeAgent
) -> None:
    by_name = machine.run("status", "--node", "n02")
    by_id = machine.run("status", "--node", HEALTHY["nodes"][1]["id"][:8])
    nobody = machine.run("status", "--node", "n77")

    assert by_name.stdout == by_id.stdout
    assert by_name.stdout.startswith("node         n02\n")
    assert (nobody.exit_code, nobody.stdout) == (2, "")


def test_views_option_queries_every_member(machine: Machine, agent: FakeAgent) -> None:
    view = {"id": "1", "name": "n02", "answered": False, "digest": None, "sees": {}}
    agent.answers["/v1/cluster?view=all"] = (200, HEALTHY | {"views": [view]})

    result = machine.run("status", "--view", "all")

    assert "VIEWS  0 of 1 members answered" in result.stdout


@pytest.mark.parametrize(
    ("words", "line"),
    [
        pytest.param(("status", "--filter", "draw"), "--filter at 'draw'", id="filter"),
        pytest.param(("status", "--sort", "colour"), "no column 'colour'", id="sort"),
        pytest.param(("status", "--columns", "node,x"), "no column 'x'", id="columns"),
        pytest.param(("status", "--fail-on", "sometimes"), "no condition 'sometimes'", id="fail"),
        pytest.param(("status", "--timeout", "soon"), "'soon' is not a duration", id="timeout"),
        pytest.param(("status", "--watch", "often"), "'often' is not a duration", id="watch"),
    ],
)
def test_usage_error_is_one_line_with_exit_code_2(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], line: str
) -> None:
    result = machine.run(*words)

    assert result.exit_code == 2, result.output
    assert line in result.output
    assert len(result.output.splitlines()) == 1


def test_invalid_rack_name_is_one_line_with_exit_code_2(machine: Machine, agent: FakeAgent) -> None:
    result = machine.esnode("racks", "R 1")

    assert result.exit_code == 2
    (line,) = result.output.splitlines()
    assert "try 'r-1'" in line


EVERY_READER = [("cluster", "status"), ("racks", "r01"), ("cluster", "events"), ("cluster", "log")]


@pytest.mark.parametrize("words", EVERY_READER, ids=" ".join)
def test_agent_without_a_cluster_gives_exit_code_2_and_its_message(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...]
) -> None:
    for path in ("cluster", "racks/r01", "cluster/events", "cluster/operator-log"):
        agent.answers[f"/v1/{path}"] = NO_CLUSTER

    result = machine.esnode(*words)

    assert result.exit_code == 2
    assert result.output == "esnode: this agent is in no cluster; `esnode cluster join`\n"


@pytest.mark.parametrize("words", EVERY_READER, ids=" ".join)
def test_older_agent_gives_exit_code_3_and_upgrade_advice(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...]
) -> None:
    agent.answers.clear()

    result = machine.esnode(*words)

    assert result.exit_code == 3
    assert "the agent is too old for this command: update it" in result.output
    assert len(result.output.splitlines()) == 1


@pytest.mark.parametrize("words", EVERY_READER, ids=" ".join)
def test_without_an_agent_readers_end_with_exit_code_3(
    machine: Machine, words: tuple[str, ...]
) -> None:
    result = machine.esnode(*words)

    assert result.exit_code == 3
    assert result.output.startswith("esnode: no agent answers at http://127.0.0.1:9 (")


@pytest.mark.parametrize(
    "document",
    [
        pytest.param({"schema": "other/1"}, id="another-program"),
        pytest.param({"schema": "esnode.cluster_status/1"}, id="nothing-in-it"),
        pytest.param(HEALTHY | {"nodes": 7}, id="nodes-that-are-none"),
        pytest.param(HEALTHY | {"nodes": [7]}, id="a-node-that-is-none"),
        pytest.param(HEALTHY | {"cluster": []}, id="a-cluster-that-is-none"),
    ],
)
def test_invalid_document_gives_one_line_error(
    machine: Machine, agent: FakeAgent, document: dict[str, object]
) -> None:
    agent.answers["/v1/cluster"] = (200, document)

    result = machine.run("status")

    assert result.exit_code == 3
    assert len(result.output.splitlines()) == 1


@pytest.mark.parametrize(
    ("words", "path", "schema"),
    [
        pytest.param(("cluster", "status"), "cluster", "cluster_status", id="status"),
        pytest.param(("racks", "r01"), "racks/r01", "rack_status", id="rack"),
        pytest.param(("cluster", "events"), "cluster/events", "cluster_events", id="events"),
        pytest.param(("jobs",), "cluster/jobs?standalone=1", "cluster_jobs", id="jobs"),
        pytest.param(("cluster", "log"), "cluster/operator-log", "operator_log", id="log"),
    ],
)
def test_incomplete_response_gives_one_line_error(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], path: str, schema: str
) -> None:
    agent.answers[f"/v1/{path}"] = (200, {"schema": f"esnode.{schema}/1"})

    result = machine.esnode(*words)

    assert result.exit_code == 3
    assert result.output.endswith("; the agent may run another version\n")
    assert len(result.output.splitlines()) == 1


def test_a_rack_is_shown_with_its_nodes(machine: Machine, agent: FakeAgent) -> None:
    document = {
        "schema": "esnode.rack_status/1",
        "rack": rack("r02", "alive", "failed", state="degraded"),
        "nodes": [node("n05", rack="r02"), node("n09", rack="r02", state="failed")],
        "warnings": [],
    }
    agent.answers["/v1/racks/r02"] = (200, document)
    agent.answers["/v1/racks/r77"] = (404, {"error": "no rack r77 here", "code": "no-rack"})

    shown = machine.esnode("racks", "r02", "--filter", "state=failed")
    missing = machine.esnode("racks", "r77")

    assert shown.exit_code == 1
    assert [line.split()[0] for line in shown.stdout.splitlines() if line] == [
        "RACK", "r02", "NODE", "n09",
    ]  # fmt: skip
    assert (missing.exit_code, missing.output) == (2, "esnode: no rack r77 here\n")


EVENTS = [
    {
        "id": 41,
        "at": "2026-11-30T12:04:31Z",
        "kind": "member",
        "subject": "n05",
        "subject_id": "5" * 32,
        "before": "alive",
        "after": "suspect",
        "reason": "no answer to n01",
    },
    {
        "id": 42,
        "at": "2026-11-30T12:04:33Z",
        "kind": "pause",
        "subject": "n03",
        "subject_id": None,
        "before": None,
        "after": None,
        "reason": "stood still for 3.2 s",
    },
]


def events_document() -> tuple[int, dict[str, object]]:
    return 200, {"schema": "esnode.cluster_events/1", "events": EVENTS}


def test_events_show_time_node_event_and_reason(machine: Machine, agent: FakeAgent) -> None:
    agent.answers["/v1/cluster/events"] = events_document()

    result = machine.run("events")

    assert result.stdout.splitlines() == [
        "TIME (UTC)           NODE      EVENT             REASON",
        "2026-11-30 12:04:31  n05       alive -> suspect  no answer to n01",
        "2026-11-30 12:04:33  n03       pause             stood still for 3.2 s",
    ]


def test_job_events_name_the_job_and_node(machine: Machine, agent: FakeAgent) -> None:
    ended = {
        "id": 43, "at": "2026-11-30T12:04:35Z", "kind": "job", "subject": "a-job-with-a-long-name",
        "node": "gpu-node-01", "before": None, "after": None, "reason": "ended: with code 0",
    }  # fmt: skip
    agent.answers["/v1/cluster/events"] = (
        200,
        {
            "schema": "esnode.cluster_events/1",
            "events": [EVENTS[0], ended],
        },
    )

    first, last = machine.run("events").stdout.splitlines()[1:]

    assert "gpu-node-01  job a-job-with-a-long-name ended  with code 0" in last
    assert first.index("no answer") == last.index("with code")


def test_unknown_event_type_is_a_usage_error(machine: Machine) -> None:
    result = machine.run("events", "--type", "member,bogus")

    assert result.exit_code == 2
    assert "unknown event type bogus; the types are: alarm, " in result.stderr


def test_member_type_includes_the_own_start(machine: Machine, agent: FakeAgent) -> None:
    started = EVENTS[0] | {"kind": "self", "before": None, "after": "alive", "reason": "started"}
    agent.answers["/v1/cluster/events"] = (200, events_document()[1] | {"events": [started]})

    absent = machine.run("events", "--type", "job")

    assert "started" in machine.run("events", "--type", "member").stdout
    assert (absent.exit_code, absent.stderr) == (0, "no events of type job; there are: member\n")


def test_events_since_an_id_are_those_after_it(machine: Machine, agent: FakeAgent) -> None:
    agent.answers["/v1/cluster/events"] = events_document()

    shown = json.loads(machine.run("events", "--since", "41", "--json").stdout)
    nothing = machine.run("events", "--since", "42")

    assert [one["id"] for one in shown["events"]] == [42]
    assert (nothing.exit_code, nothing.stdout) == (0, "")


def test_follow_resumes_after_an_agent_restart(machine: Machine, agent: FakeAgent) -> None:
    first, second = (
        ["retry: 2000", "", f"id: {event['id']}", f"data: {json.dumps(event)}", "", ": still here"]
        for event in EVENTS
    )
    agent.streams = [first, ["data: not ours", "", *second]]

    result = machine.run("events", "--follow", "--json")

    assert [json.loads(line)["id"] for line in result.stdout.splitlines()] == [41, 42]
    assert agent.followed_from == [None, "41", "42"]
    assert "the agent ended the stream; reconnecting" in result.stderr
    assert "reconnected to the agent" in result.stderr
    assert result.exit_code == 2  # the agent was then no longer in a cluster
