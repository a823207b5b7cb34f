"""The web view keeps names as they are, shows local times, and leaves the reader a way on."""

import pytest

from cluster.status.conditions import Condition
from esnode.cli.cluster.alerts import render
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.model.readings.ignoring.entries import IgnoredConditions, setting_line
from esnode.sdk.alerts import make_alert
from esnode.views.text.alerts import alert_text
from esnode.views.text.cluster_text import plain
from esnode.views.web.local_time import LocalClock
from tests.support.harness.views.web_pages import visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of

NOON = 1_583_064_000  # 2020-03-01T12:00:00Z


def with_two_jobs_of_one_name():
    usage = Usage(3600, 3600, 3.6e6, use_known_seconds=3600, unused_seconds=600)
    rows = [UsageRow(Consumer("esnode", digit * 26, "train", "ada"), usage) for digit in "12"]
    answers = [("n1", "r01", UsagePage(rows=rows))]
    return documents() | {
        "/v1/report": build_report(UsageQuery(since=NOON), answers, {}, NOON + 60)
    }


async def test_usage_tells_namesakes_apart_and_its_notes_use_the_pages_terms():
    markup = await pages_of(with_two_jobs_of_one_name()).html("view=usage")

    text = visible_text(markup)
    assert all(f'href="?job={digit * 26}"' in markup and digit * 8 in text for digit in "12")
    assert "Unused is time in which" in text
    assert not any(word in text for word in ("`", "UNUSED H", "CO2"))


async def test_usage_period_is_in_the_readers_zone():
    pages = pages_of(with_two_jobs_of_one_name())

    text = visible_text(await pages.html("view=usage", cookie="esnode_zone=Asia/Tokyo:540"))

    assert "GPU usage from 2020-03-01 21:00 to 2020-03-01 21:01;" in text


def test_times_in_a_message_keep_their_seconds():
    message = "until 2020-03-01T12:00:07Z, not 2020-13-45T12:00:00Z"

    shown = LocalClock("Asia/Tokyo:540").with_local_times(message)

    assert shown == "until 2020-03-01 21:00:07, not 2020-13-45T12:00:00Z"


@pytest.mark.parametrize("name", ["n1", "atlas"])
async def test_node_name_keeps_its_case_at_the_start_of_a_sentence(name):
    served = documents()
    served["/v1/cluster/jobs"]["jobs"][0] |= {"node_name": name, "why": f"{name} is drained"}
    served["/v1/report"]["unreachable"] = {"n2": "down"}
    pages = pages_of(served)
    alert = make_alert("warning", "identity", name, "r01", "", f"{name} has a fault", None)

    assert f"{name} is drained" in await pages.html("job=7")
    assert "n2 did not answer" in await pages.html("view=usage")
    assert alert_text(alert) == f"{name} has a fault"


@pytest.mark.parametrize("view", ["gpus", "jobs"])
async def test_list_of_an_unknown_rack_is_not_found(view):
    pages = pages_of(documents())

    known, unknown = [await pages.get(f"view={view}&rack={rack}") for rack in ("r01", "r9")]

    assert (known.status_code, unknown.status_code) == (200, 404)


async def test_older_events_link_back_page_by_page():
    served = documents()
    (event,) = served["/v1/cluster/timeline"]["events"]
    served["/v1/cluster/timeline"]["events"] = [event | {"unix_seconds": at} for at in range(500)]
    pages = pages_of(served)

    first, second, third = [
        await pages.html(f"view=events&show=all&before={at}") for at in ("", 300_000, 100_000)
    ]

    assert "Newer events" not in first
    assert 'view=events">Newer events' in second
    assert 'before=300000">Newer events' in third


def test_way_to_ignore_alerts_is_said_once_with_all_entries_of_a_node():
    alerts = [
        make_alert("warning", entry, node, "r01", "", entry, None)
        | {"ignore_line": setting_line(["swap", entry])}
        for node, entry in (("n1", "power_brake"), ("n1", "disk_busy"), ("n2", "disk_busy"))
    ]

    text = render(alerts, [], plain)

    assert text.count("To ignore") == 1
    assert 'On n1:\n  ignore_conditions = ["swap", "power_brake", "disk_busy"]\n' in text
    assert 'On n2:\n  ignore_conditions = ["swap", "disk_busy"]\n' in text


async def test_page_says_once_how_to_ignore_its_alerts():
    served = documents()
    del served["/v1/cluster"]
    conditions = (Condition.of("power_brake"), Condition.of("disk_busy"))
    served["/status"]["conditions"] = [
        IgnoredConditions().applied_to(condition).describe() for condition in conditions
    ]

    text = visible_text(await pages_of(served).html())

    assert (text.count("To ignore"), text.count("ignore_conditions =")) == (1, 1)
