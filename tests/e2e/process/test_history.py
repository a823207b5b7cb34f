"""Tests the metrics history that a real agent stores.

The tests cover querying and exporting it, and failures of the disk or of a client.
"""

import csv
import json
import re
import signal
import subprocess
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path

import pytest

from esnode.agent.api.routes.history import QUERIES_MAX
from esnode.base.clock import unix_seconds
from esnode.insights.history.store import MIB, HistoryStore
from tests.support.harness.agent.agents import needs_root, private_mounts, running_agent, wait_until
from tests.support.harness.control.policy_agents import esnode
from tests.support.harness.third_party.peer_processes import find_program
from tests.support.harness.third_party.prometheus_server import prometheus_in

pytestmark = pytest.mark.process

LIMIT = "esnode_gpu_power_limit_watts"
FLAGS = ("--hardware=simulated:h100x2", "--enable-local-tsdb=true", "--scrape-interval=1s")


def now_ms():
    return int(unix_seconds() * 1000)


def sample_times(agent, from_ms=0):
    series = agent.get(f"/v1/history?metric={LIMIT}&from={from_ms}").json().get("series")
    return [at_ms for at_ms, _ in series[0]["points"]] if series else []


def wait_for_new_samples(agent, count=2):
    start = now_ms()
    wait_until(lambda: len(sample_times(agent, start)) >= count, seconds=30, why="new samples")
    return sample_times(agent)


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with running_agent(tmp_path_factory.mktemp("history"), *FLAGS) as agent:
        wait_for_new_samples(agent, 3)
        yield agent


def test_export_selects_metrics_and_an_inclusive_period(agent):
    _, start, end, *_ = sample_times(agent)
    text = agent.get(f"/tsdb/export?metrics={LIMIT}&from={start}&to={end}").text
    assert sorted(text.split("\n")) == sorted(
        f"{LIMIT}{labels} {at} 700.000000" for labels in agent.samples(LIMIT) for at in (start, end)
    )


@pytest.mark.parametrize("query", ["from=yesterday", "from=2&to=1", "format=xml", "metrics=a%7B"])
def test_export_refuses_bad_parameters(agent, query):
    assert agent.get(f"/tsdb/export?{query}").status == 400


def test_prometheus_backfills_every_series_of_an_export(agent, tmp_path):
    times = sample_times(agent)
    text = agent.get(f"/tsdb/export?format=openmetrics&to={times[-1]}").text
    (tmp_path / "export").write_text(text)
    (tmp_path / "prometheus.yml").touch()
    backfill = ("tsdb", "create-blocks-from", "openmetrics", "export", "tsdb")
    subprocess.run([find_program("promtool"), *backfill], cwd=tmp_path, check=True)
    series = {line.rsplit(" ", 2)[0] for line in text.splitlines()[:-1]}
    with prometheus_in(tmp_path) as prometheus:
        assert prometheus.one('count({__name__=~".+"})') == len(series) > 100
        assert prometheus.one(f"sum({LIMIT})") == 1400
        assert prometheus.one(f"max(count_over_time({LIMIT}[1h]))") == len(times)


def test_the_command_prints_a_chart_csv_and_json(agent):
    chart = esnode(agent, "history", "gpu_power_limit_watts", "--since=10m")
    assert chart.count("min 700  mean 700  max 700  last 700") == 2
    assert re.search(r"700 │ +█", chart)
    rows = csv.DictReader(esnode(agent, "history", LIMIT, "--csv").splitlines())
    assert {(row["series"], row["value"]) for row in rows} == {
        (LIMIT + labels, "700.0") for labels in agent.samples(LIMIT)
    }
    rates = json.loads(esnode(agent, "history", LIMIT, "--rate", "--json"))
    assert [series["max"] for series in rates["series"]] == [0, 0]
    assert "mean gpu_power_limit_watts" in esnode(agent, "history", "gpu_powr_limit_watts", code=1)


def test_a_chart_of_few_samples_is_as_wide_as_its_time_labels(agent):
    *_, axis, labels, _ = esnode(agent, "history", LIMIT, "--since=20s").splitlines()
    assert len(axis) == len(labels)


def test_import_beside_the_agent_skips_a_torn_line_and_adds_nothing_twice(agent, tmp_path):
    at_ms = now_ms() - 60_000
    line = json.dumps({"metric": "old_watts", "labels": {"gpu": "0"}, "ts_ms": at_ms, "value": 5})
    (tmp_path / "1-2").mkdir()
    (tmp_path / "1-2/samples.jsonl").write_text(f"{line}\n{line[:20]}")
    assert "invalid lines skipped: 1 (line 2" in esnode(agent, "history", "--import", tmp_path)
    assert "Imported 0 samples" in esnode(agent, "history", "--import", tmp_path)
    assert agent.get("/tsdb/export?metrics=old*").text == f'old_watts{{gpu="0"}} {at_ms} 5.000000'
    wait_for_new_samples(agent)


@pytest.mark.slow
def test_a_killed_agent_keeps_its_samples_and_leaves_a_gap(tmp_path):
    with running_agent(tmp_path, *FLAGS) as agent:
        before = wait_for_new_samples(agent)
        agent.end(signal.SIGKILL)
    killed_ms = now_ms()
    time.sleep(3)  # the gap: longer than two steps of the chart
    with running_agent(tmp_path, *FLAGS) as agent:
        after = wait_for_new_samples(agent)
        assert after[: len(before)] == before
        assert not [at_ms for at_ms in after if killed_ms < at_ms < killed_ms + 3000]
        assert re.search("█ +█", esnode(agent, "history", LIMIT, "--since=90s"))


@needs_root
def test_a_full_disk_pauses_only_the_recording(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    mounts = private_mounts(f"mount -t tmpfs -o size=8m none '{disk}'")
    with running_agent(tmp_path, *FLAGS, f"--local-tsdb-path={disk}", within=mounts) as agent:
        before = wait_for_new_samples(agent)
        filler = Path(f"/proc/{agent.pid}/root{disk}/filler")
        with pytest.raises(OSError, match="No space left"):
            filler.write_bytes(bytes(8 * MIB))
        wait_until(lambda: agent.value("esnode_history_up") == 0, seconds=30, why="the pause")
        assert "recording is paused" in esnode(agent, "history", LIMIT)
        assert "full" in agent.status()["history"]["error"]
        esnode(agent, "simulated", "fault", 0, "lost")
        wait_until(lambda: agent.value("esnode_gpus_lost") == 1, seconds=30, why="collection")
        esnode(agent, "simulated", "fault", 0, "clear")
        filler.unlink()
        agent.wait_for_event("history_resumed", seconds=30)
        assert wait_for_new_samples(agent)[: len(before)] == before


def is_aborted(response):
    try:
        response.read(50 * MIB)
    except IncompleteRead, ConnectionError:
        return True
    return False


def test_stalled_exports_block_neither_recording_nor_other_exports_nor_shutdown(tmp_path):
    start = now_ms() - 600_000
    times = range(start, start + 100_000)
    with closing(HistoryStore(tmp_path / "tsdb", 100 * MIB)) as store:
        store.import_block("100 MB as text", {"x" * 1000: (times, times)})
    with (
        running_agent(tmp_path, *FLAGS, f"--local-tsdb-path={tmp_path}/tsdb") as agent,
        ExitStack() as stack,
    ):
        resident_mib = agent.resident_mib()
        responses = []
        for _ in range(QUERIES_MAX):
            client = stack.enter_context(closing(HTTPConnection(f"127.0.0.1:{agent.port}")))
            client.request("GET", "/tsdb/export?metrics=x*")
            responses.append(client.getresponse())
            assert responses[-1].read(1) == b"x"
        wait_for_new_samples(agent, 3)
        assert agent.resident_mib() - resident_mib < 150  # buffering would take 400
        assert LIMIT in agent.get(f"/tsdb/export?metrics={LIMIT}", timeout_seconds=60).text
        assert sorted(map(is_aborted, responses)) == [False, False, False, True]
        agent.end()
        assert agent.process.returncode == 0
        assert "Traceback" not in agent.log_path.read_text()


def test_a_damaged_database_is_set_aside(tmp_path):
    (tmp_path / "history.sqlite3").write_text("damage" * 1000)
    with running_agent(tmp_path, *FLAGS, f"--local-tsdb-path={tmp_path}") as agent:
        wait_for_new_samples(agent)
    assert (tmp_path / "damaged.sqlite3").read_text() == "damage" * 1000
