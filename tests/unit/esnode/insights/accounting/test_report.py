"""Tests how `esnode report` fetches the GPU usage of several nodes in pages, merges it and prints
it.
"""

import csv
import io

import pytest
import trio
from click.testing import CliRunner

from cluster.base.errors import PeerFault
from esnode.agent.api.routes.report import ReportApi
from esnode.cli import cli
from esnode.insights.accounting import collector
from esnode.insights.accounting.collector import ReportTooLarge, collect_report
from esnode.insights.accounting.store import PAGE_ROWS
from esnode.insights.accounting.survey import USAGE
from esnode.insights.accounting.usage import UsageQuery
from tests.support.builders.calls import answered
from tests.support.fakes.agent_api import fake_agent
from tests.support.harness.control.usage import START, UsagePeers, slurm, stored_node
from tests.support.harness.views.html_pages import read_page


async def ask(own, peers, **query):
    peers = peers if isinstance(peers, UsagePeers) else UsagePeers(peers)
    return await collect_report(peers, own.recorder.page, UsageQuery(**query))


@pytest.mark.parametrize(
    ("by", "expected"),
    [
        ("job", {"job0": 6, "job1": 4}),
        ("user", {"user0": 6, "user1": 4}),
        ("node", {"n1": 4, "n2": 4, "n0": 2}),
        ("rack", {"r0": 4, "r1": 4, "": 2}),
    ],
)
async def test_rows_are_merged_across_nodes(tmp_path, by, expected):
    peers = {name: stored_node(tmp_path / name, 2, 2, price=0.5) for name in ("n1", "n2")}
    report = await ask(stored_node(tmp_path / "n0", 1, 2, price=0.5), peers, by=by)
    found = [(row["name"], row["energy_kilowatt_hours"]) for row in report["rows"]]
    assert found == list(expected.items())
    assert (report["total"]["cost"], report["total"]["carbon_kilograms"]) == (5, None)


async def test_period_is_rounded_to_whole_hours(tmp_path):
    own = stored_node(tmp_path / "n0", 3, 10)
    report = await ask(own, {}, since=START + 3700, until=START + 7300, job="job1")
    assert (report["since"], report["total"]["gpu_hours"]) == ("2027-01-15T09:00:00Z", 2)


@pytest.mark.parametrize("other", [{}, {"price": 1.0, "currency": "EUR"}])
async def test_total_cost_is_unknown_unless_all_nodes_have_a_price_in_one_currency(tmp_path, other):
    own = stored_node(tmp_path / "n0", 1, price=0.5)
    report = await ask(own, {"n1": stored_node(tmp_path / "n1", 1, **other)}, by="node")
    assert [row["cost"] for row in report["rows"]] == [0.5, other.get("price")]
    assert report["total"]["cost"] is None


async def test_large_answer_is_paged_and_unwritten_usage_is_counted_once(tmp_path):
    count = 2 * PAGE_ROWS + 5
    peer = stored_node(tmp_path / "n1", count, prefix="x" * 300)
    async with peer.running():
        peer.run_for(3600, 1000, slurm("a"), slurm("z"))
        report = await ask(stored_node(tmp_path / "n0", 0), peers := UsagePeers({"n1": peer}))
    assert len(report["rows"]) == count + 2
    assert report["total"]["energy_kilowatt_hours"] == count + 1
    assert len(peers.answer_sizes) == 3
    assert max(peers.answer_sizes) < 1024**2


async def test_node_that_fails_between_pages_is_left_out_and_named(tmp_path):
    peers = UsagePeers({"n1": stored_node(tmp_path / "n1", PAGE_ROWS + 1)})
    peers.answers_left = 1
    report = await ask(stored_node(tmp_path / "n0", 1), peers)
    assert (report["unreachable"], len(report["rows"])) == ({"n1": "connection refused"}, 1)


@pytest.mark.parametrize(("since", "is_named"), [(START, True), (START + 3600, False)])
async def test_removed_node_is_named_for_periods_before_its_removal(tmp_path, since, is_named):
    peers, own = UsagePeers({"n1": None}), stored_node(tmp_path / "n0", 1)
    removed = {peers.members()[0].node_id: ("n1", int(START + 60))}
    report = await collect_report(
        peers, own.recorder.page, UsageQuery(since=since), removed=removed
    )
    named = {"n1": "removed from the cluster at 2027-01-15T08:01:00Z"}
    assert report["unreachable"] == (named if is_named else {})


async def test_too_many_rows_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(collector, "ROWS_MAX", 10)
    with pytest.raises(ReportTooLarge, match="shorter period"):
        await ask(stored_node(tmp_path / "n0", 11), {})


@pytest.mark.parametrize("body", [b"", b"\xff", b'{"by":"gpu"}', b'{"since":-1}', b'{"after":1}'])
async def test_invalid_peer_query_is_refused(body):
    with pytest.raises(PeerFault, match="malformed usage/1 request"):
        await answered(USAGE, ReportApi(None, UsagePeers({})).answer, body)


@pytest.fixture
def served(tmp_path, monkeypatch):
    """Return a report in which n1 did not answer, and a function that runs a command against it."""
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    report = trio.run(ask, stored_node(tmp_path / "n0", 1), {"n1": None})
    answers = {"/v1/report?by=job&job=&since=0.0": (200, report)}
    with fake_agent(tmp_path / "state", answers=answers) as agent:
        command = ["--agent", agent.url, "report", "--since=1970-01-01"]
        yield report, lambda *words: CliRunner().invoke(cli, [*command, *words])


def test_table_omits_empty_columns_and_names_the_missing_node(served):
    result = served[1]()
    assert result.exit_code == 1
    assert result.stdout.splitlines()[1].split() == [
        "job0", "slurm", "0", "user0", "1.00", "-", "1.00", *"--"
    ]  # fmt: skip
    assert "COST" not in result.stdout.splitlines()[0]
    assert "1/2 nodes reporting" in result.stdout
    assert "n1 did not answer (connection refused)" in result.stderr


@pytest.mark.parametrize("name", ["=1+1", "+1", "-1", "@A1", " =1", "\t=1", "\r=1", "a;=1", '"=1'])
def test_csv_has_no_formulas_and_keeps_negative_numbers(served, name):
    report, run = served
    report["rows"][0] |= {"name": name, "user": name, "gained_ratio": -0.5}
    (row,) = csv.DictReader(io.StringIO(run("--csv").stdout))
    assert (row["gained_ratio"], row["cost"]) == ("-0.5", "")
    assert {part[0] for key in ("name", "user") for part in row[key].split(";")} <= set("'?a")


def test_page_keeps_names_as_text_and_says_that_it_is_incomplete(served, tmp_path):
    report, run = served
    name = "</script><img src=//x>"
    report["rows"][0] |= {"name": name, "user": name, "gained_gpu_hours": -0.5}

    assert run("--html", str(tmp_path / "page.html")).exit_code == 1

    page = read_page((tmp_path / "page.html").read_text())
    assert page.charts == 1
    assert page.texts.count(name) >= 4
    assert any(text.startswith("Incomplete: n1 did not answer") for text in page.texts[:8])


def test_csv_has_the_period_and_names_the_idle_row(served):
    report, run = served
    report["rows"][0] |= {"name": "", "kind": "idle"}
    (row,) = csv.DictReader(io.StringIO(run("--csv").stdout))
    assert (row["name"], row["since"], row["until"]) == ("(idle)", report["since"], report["until"])


@pytest.mark.parametrize(
    "words", ["--json --csv", "--since soon", "--since 1h --until 2h", "--since 2999-01-01"]
)
def test_invalid_options_exit_with_2(served, words):
    assert served[1](*words.split()).exit_code == 2
