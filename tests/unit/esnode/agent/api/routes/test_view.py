"""Tests the web view with fake API responses.

The tests cover the escaping of users' text, large clusters, caching and charts.
"""

import re
import subprocess
import sys
from dataclasses import replace
from html.parser import HTMLParser
from urllib.parse import parse_qsl

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.members import MemberState
from cluster.status.work import NamedJob, WorkDigest
from esnode.agent.api.negotiate import wants_html
from esnode.base.clock import unix_seconds
from esnode.federation.status.document import ReportedNodeState
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.power.wiring.ids import rack_tag
from esnode.sdk.jobs.job_filter import JobFilter
from esnode.views.text.jobs.table import has_ended, is_waiting
from esnode.views.web.address import Address
from esnode.views.web.trends import Stored, Trends
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member
from tests.support.harness.views.web_pages import Pages, figures, visible_text

HOSTILE = '<script>alert(1)</script>"><img src=x onerror=alert(1)>`<b>`{{7*7}}\u202e'
QUERIES = ("", "rack=r01", "node=n1", "node=n2", "view=jobs", "job=7", "view=usage", "map=heat")
LISTS = ("view=gpus", "view=events&show=all", f"view=jobs&show=failed&user={HOSTILE}")


def documents(text="train", *, second=MemberState.ALIVE):
    """Two nodes, with one job whose texts are all `text`."""
    named = NamedJob(name=text, user=text)
    work = WorkDigest(
        capped_job_count=1,
        lowest_speed_percent=63,
        slowest_job=named,
        limited_by=text,
        unused_gpu_count=1,
        longest_unused_seconds=90,
        longest_unused_job=named,
    )
    reported = {2: ReportedNodeState(state=replace(STATE, work=work), age_seconds=0.5)}
    job = dict.fromkeys(("submitted_at", "started_at", "ended_at", "priority", "power_watts"))
    job |= dict.fromkeys(("name", "user", "why", "limited_by"), text)
    job |= {"id": "7", "node_name": "n1", "state": "running", "gpu_count": 1, "speed_ratio": 0.63}
    gpu = dict.fromkeys(("cap_watts", "utilization_ratio", "temperature_celsius", "power_watts"))
    gpu |= dict.fromkeys(("memory_used_bytes", "memory_total_bytes"))
    gpu |= {"node_name": "n1", "index": 0, "uuid": "GPU-a", "name": text, "state": "unknown"}
    gpu |= {"jobs": [text], "users": [text], "job_ids": ["7"]}
    usage = UsagePage(rows=[UsageRow(Consumer("slurm", "7", text, text), Usage(gpu_seconds=3600))])
    event = {"unix_seconds": 0, "kind": "job", "subject": text, "reason": text, "node": "n1"}
    return {
        "/status": {"hostname": "host", "last_scrape_unix_ms": 1000 * unix_seconds()},
        "/v1/cluster": describe_cluster(known(member(2, second), reported=reported)),
        "/v1/cluster/jobs": {
            "jobs": [job],
            "nodes": [{"name": "n1", "node": "ab", "trouble": "", "more_count": 0}],
            "parts": [],
        },
        "/v1/cluster/gpus": {"gpus": [gpu], "unreachable": {"n2": text}, "warning": None},
        "/v1/cluster/timeline": {"events": [event]},
        "/v1/report": build_report(UsageQuery(), [("n1", "r01", usage)], {"n2": text}, 0),
    }


def pages_of(served):
    def answer(target):
        path, _, query = target.partition("?")
        document = served.get(path)
        if path == "/v1/cluster/jobs" and document:
            return selected_jobs(document, dict(parse_qsl(query)))
        return document

    return Pages(answer)


def selected_jobs(listing, query):
    """Filter, order and count ready-made rows. `test_job_pages.py` has the real route."""

    def part_of(job):
        return "ended" if has_ended(job) else "waiting" if is_waiting(job) else "running"

    users, states = (frozenset(query.get(key, "").split()) for key in ("user", "state"))
    jobs = JobFilter(frozenset() if "notice" in listing else users, states).select(listing["jobs"])
    jobs = [job for job in jobs if query.get("node") in (None, job["node_name"])]
    jobs.sort(key=lambda job: job.get("queue_position") or 0)
    whole = {"is_count_complete": True, "has_more": False, "next_cursor": None}
    parts = [
        whole | {"part": part, "job_count": sum(part_of(job) == part for job in jobs)}
        for part in ("running", "waiting", "ended")
    ]
    jobs = [job for job in jobs if query.get("part") in (None, part_of(job))]
    return listing | {"jobs": jobs, "parts": parts}


class Elements(HTMLParser):
    def __init__(self, markup):
        super().__init__()
        self.found = []
        self.feed(markup)

    def handle_starttag(self, tag, attributes):
        self.found.append((tag, dict(attributes)))


@pytest.mark.parametrize(
    "query", [*QUERIES, *LISTS, f"job={HOSTILE}", f"node={HOSTILE}", f"view=jobs&rack={HOSTILE}"]
)
async def test_users_text_stays_text_and_nothing_is_inline_or_foreign(query):
    response = await pages_of(documents(HOSTILE)).get(query.replace("\u202e", "%E2%80%AE"))
    markup = response.body.decode()

    elements = Elements(markup).found
    assert [tag for tag, _ in elements if tag in ("script", "img", "style")] == ["script", "img"]
    for _, attributes in elements:
        assert not any(name == "style" or name.startswith("on") for name in attributes)
        assert attributes.get("href", attributes.get("src", "?")).startswith(("?", "#"))
    assert "\u202e" not in markup
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    assert query == "node=n2" or "<script>alert(1)" in visible_text(markup)


@pytest.mark.parametrize("is_standalone", [False, True])
@pytest.mark.parametrize(
    "missing", [{"unreachable": {"n1": "it is starting"}}, {"unidentified": {"n1": 8}}]
)
async def test_unread_gpus_are_not_shown_as_none(is_standalone, missing):
    served = documents()
    listing = served["/v1/cluster/gpus"]
    listing |= {"gpus": [], "unreachable": {}} | missing
    listing["unreachable"]["n2"] = "it is starting"
    if is_standalone:
        del served["/v1/cluster"]

    for query in ("", "view=gpus&show=free"):
        text = visible_text(await pages_of(served).html(query))

        assert "of n1" in text
        assert not re.search("No GPUs|No GPU is free|No answer", text)


async def test_unknown_values_are_dashes_and_a_failed_node_is_marked_stale():
    pages = pages_of(documents(second=MemberState.FAILED))

    overview, node, usage = [await pages.html(query) for query in ("", "node=n2", "view=usage")]

    assert "Slowed jobs - Not every node reports its jobs" in visible_text(overview)
    assert "Check the power and the agent of n2" in visible_text(overview)
    assert re.search(r'<a class="none"[^>]*>-</a>', overview)
    assert figures(node)["node draw"] == "800 W?"
    assert figures(usage)["unused hours"] == "-"
    assert "n2 did not answer" in visible_text(usage).lower()


@pytest.mark.parametrize(
    "query", [query for query in QUERIES if query not in ("rack=r01", "node=n2")]
)
async def test_standalone_node_shows_its_own_gpus_and_jobs(query):
    served = documents()
    del served["/v1/cluster"]

    response = await pages_of(served).get(query)

    assert response.status_code == 200
    assert "train" in visible_text(response.body.decode())


async def test_starting_agent_and_late_readings_have_a_banner():
    served = documents() | {"/v1/cluster": {"error": "the agent is starting", "code": "starting"}}
    served["/status"]["last_scrape_unix_ms"] -= 120_000

    text = visible_text(await pages_of(served).html())

    assert "Only this node is shown. The cluster is unavailable: the agent is starting" in text
    assert "The readings of n1 are 2 min" in text
    assert "in no cluster" not in text


@pytest.mark.parametrize(
    "query", ["rack=r9", "node=n9", "job=9", "asset=../view.py", "rack=a/../b"]
)
async def test_unknown_subject_is_404_and_reaches_no_route(query):
    pages = pages_of(documents())

    assert (await pages.get(query)).status_code == 404
    assert not any(target.startswith("/v1/racks") for target in pages.requested)


async def test_rack_page_lists_its_own_phases_and_the_row_above_it():
    served = documents()
    domain = {"racks": [], "budget_watts": 2000, "peak_watts": None, "draw_watts": 1500}
    domain |= {"limit_watts": None, "is_draw_complete": True, "grade": "A", "problem": ""}
    served["/v1/cluster"]["domains"] = [
        domain | {"id": f"phase:{rack_tag('r01')}.l1"},
        domain | {"id": f"phase:{rack_tag('r02')}.l1"},
        domain | {"id": "row:a", "racks": ["r01"], "grade": "C", "problem": "no cap for n2"},
    ]

    text = visible_text(await pages_of(served).html("rack=r01"))

    assert "Phases and banks phase:r01.l1 1.50 kW of 2.00 kW (75%) Enforced Budgets above" in text
    assert "row:a 1.50 kW of 2.00 kW (75%) NOT enforced No cap for n2" in text


@pytest.mark.parametrize("name_length", [9, 63])
async def test_overview_of_10000_nodes_is_small_and_asks_no_node(name_length):
    served = documents()
    cluster = served["/v1/cluster"]
    cluster["racks"] = [cluster["racks"][0] | {"id": f"{at:0{name_length}}"} for at in range(1250)]
    cluster["summarized_racks"] = [rack["id"] for rack in cluster["racks"]]
    cluster["cluster"]["nodes"]["total"] = 10_000
    pages = pages_of(served)

    markup = await pages.html()

    assert len(markup.encode()) < 300_000
    assert "All 1,250 racks have no power budget" in markup
    assert pages.requested == ["/status", "/v1/cluster?nodes=problems"]


async def test_cluster_too_large_to_ask_is_mapped_by_node_and_listed_by_rack():
    served = documents()
    served["/v1/cluster"]["cluster"]["nodes"]["total"] = 100
    pages = pages_of(served)

    assert "by node" in visible_text(await pages.html())
    assert not any("gpus" in target or "jobs" in target for target in pages.requested)
    assert 'href="?job=7&amp;rack=r01"' in await pages.html("rack=r01")
    assert "/v1/cluster/gpus?rack=r01" in pages.requested


async def test_twenty_browsers_share_one_read_until_it_expires(mock_clock):
    pages = pages_of(documents())

    async with trio.open_nursery() as nursery:
        for at in range(20):
            nursery.start_soon(pages.html, ("", "map=use", "view=jobs")[at % 3] + f"&noise={at}")

    assert len(pages.requested) == len(set(pages.requested))
    mock_clock.jump(3)
    await pages.html()
    assert pages.requested.count("/status") == 2


async def test_chart_draws_the_stored_history_and_interrupts_its_gaps():
    now_ms = 1000 * unix_seconds()
    points = [[now_ms - 1000 * age, 700] for age in (600, 594, 588, 18, 12, 6)]
    series = {"name": "esnode_rack_verdict_draw_watts", "labels": {}, "points": points}
    served = documents() | {"/v1/demand": {"series": [series], "step_ms": 6000}}

    markup = await pages_of(served).html("rack=r01")

    lines = [one for tag, one in Elements(markup).found if "line reactive" in one.get("class", "")]
    assert len(lines) == 2
    assert "Means of each 6 s" in markup


def test_samples_start_again_when_the_clock_is_set_back(monkeypatch):
    trends = Trends()
    for now in (1000.0, 1003.0, 10.0):
        monkeypatch.setattr("esnode.views.web.trends.unix_seconds", lambda now=now: now)
        points = trends.points("key", 1.0, Stored())

    assert points == [(10.0, 1.0)]


@given(
    st.dictionaries(
        st.sampled_from(["view", "rack", "node", "job", "map", "period", "show", "before"]),
        st.text(),
    )
)
def test_any_query_is_a_known_page(query):
    address = Address.parse(query)

    assert address.page in ("cluster", "rack", "node", "gpus", "jobs", "job", "events", "usage")
    assert address.with_option(map="heat").startswith("?")


@pytest.mark.parametrize(
    ("accept", "is_browser"),
    [
        ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", True),
        ("*/*", False),
        ("", False),
        ("text/html;q=0", False),
        ("text/plain, text/html;q=0.5", False),
    ],
)
def test_only_a_client_that_asks_for_html_is_a_browser(accept, is_browser):
    assert wants_html(accept) is is_browser


def test_agent_imports_nothing_of_the_view_until_a_browser_asks():
    program = "import sys, esnode.agent.node; print(*sys.modules)"

    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )

    loaded = [
        name
        for name in done.stdout.split()
        if name.startswith(("esnode.views.web", "pygal", "esnode.views.text", "esnode.sdk"))
    ]
    assert loaded == []


async def test_partial_draw_is_a_lower_bound_and_a_row_says_that_it_holds_nodes_back():
    served = documents()
    cluster = served["/v1/cluster"]
    cluster["racks"].append(cluster["racks"][0] | {"id": "r02"})
    cluster["cluster"]["power"]["total_draw_watts"] |= {
        "value": 3020,
        "known_count": 3,
        "node_count": 4,
    }
    cluster["domains"] = [
        {"id": "row:a", "draw_watts": 3020, "budget_watts": 6000, "is_binding": True}
        | {"is_draw_complete": False, "peak_watts": None, "is_shadow": False}
        | {"grade": "B", "problem": "", "racks": ["r01", "r02"], "limit_watts": None}
    ]

    text = visible_text(await pages_of(served).html(""))

    assert re.search(r"Power at least ~?3\.02 kW", text)
    assert "Holds nodes back" in text


async def test_usable_watts_are_an_upper_bound_while_a_reserve_is_too_low():
    served = documents()
    notice = {"kind": "reserve_too_low", "severity": "info", "problem": "the meter shows more"}
    verdict = served["/v1/cluster"]["racks"][0]["verdict"]
    verdict |= {"budget_watts": 4000, "usable_watts": 900, "unmet_conditions": [notice]}

    assert figures(await pages_of(served).html(""))["r01 usable"] == "at most 900 W"
