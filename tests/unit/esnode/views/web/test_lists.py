"""Tests the web view's lists of GPUs, jobs and events, and its page for a rack's last week."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.clock import unix_seconds
from esnode.views.web.local_time import LocalClock, zone_of_cookies
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of

NOON = 1_800_014_400  # 2027-01-15T12:00:00Z, a Friday


async def test_gpu_list_counts_by_user_and_says_why_idle_gpus_are_closed():
    served = documents()
    (used,) = served["/v1/cluster/gpus"]["gpus"]
    idle = used | {"state": "idle", "jobs": [], "users": []}
    served["/v1/cluster/gpus"]["gpus"] = [
        used | {"state": "busy", "availability": "in_use", "users": ["user1"]},
        idle | {"index": 1, "availability": "free"},
        idle | {"node_name": "n2", "availability": "closed", "why_not_free": "it is drained"},
    ]
    pages = pages_of(served)

    everything, free = [await pages.html(f"view=gpus&show={show}") for show in ("all", "free")]

    assert figures(free)["GPU summary"] == "1 free, 1 in use (user1 1), 1 closed to jobs."
    assert "Closed on n2: it is drained" in visible_text(everything)
    assert (everything.count('scope="row"'), free.count('scope="row"')) == (3, 1)


async def test_job_list_orders_the_queue_and_finds_a_users_failed_jobs():
    served = documents()
    (running,) = served["/v1/cluster/jobs"]["jobs"]
    waiting = running | {"state": "queued", "speed_ratio": None}
    ended = waiting | {"phase": "ended", "started_at": "2020-03-01T22:00:00Z"}
    ended |= {"ended_at": "2020-03-01T23:30:00Z", "user": "user1"}
    served["/v1/cluster/jobs"]["jobs"] += [
        waiting | {"id": "8", "name": "second", "queue_position": 2},
        waiting | {"id": "9", "name": "first", "queue_position": 1},
        ended | {"id": "10", "name": "crashed", "state": "failed", "why": "exit code 1"},
        ended | {"id": "11", "name": "finished", "state": "succeeded"},
        ended | {"id": "12", "name": "foreign", "state": "failed", "user": "user2"},
    ]
    pages = pages_of(served)

    everything = await pages.html("view=jobs")
    failed = visible_text(await pages.html("view=jobs&user=user1&show=failed"))

    assert (
        everything.index(">first<") < everything.index(">second<") < everything.index(">crashed<")
    )
    assert "2020-03-01 23:30 1 h 30 min Exit code 1" in failed
    assert not any(name in failed for name in ("finished", "foreign", "second"))
    assert figures(await pages.html("job=10"))["run time"] == "1 h 30 min"


async def test_waiting_job_is_found_by_its_short_id_and_shows_no_start_that_is_too_early():
    served = documents()
    (running,) = served["/v1/cluster/jobs"]["jobs"]
    served["/v1/cluster/jobs"]["jobs"] = [
        running
        | {"id": "01mb775xgjb55y1fsbq8ze3r4s", "state": "queued", "speed_ratio": None}
        | {"expected_start_at": "2020-03-01T22:35:14Z", "user": "ada", "why": "ada may hold 1 GPU"}
    ]
    pages = pages_of(served)

    for query in ("view=jobs", "job=q8ze3r4s"):
        text = visible_text(await pages.html(query))
        assert "2020-03-01 22:36" in text
        assert "ada may hold" in text


async def test_sweep_hides_no_event_of_the_cluster_and_older_events_are_linked():
    served = documents()
    (event,) = served["/v1/cluster/timeline"]["events"]
    fault = event | {"kind": "gpu", "reason": "fell off the bus", "unix_seconds": 1}
    sweep = [event | {"unix_seconds": 10 + at, "reason": f"run {at}."} for at in range(300)]
    served["/v1/cluster/timeline"] = {"events": [fault, *sweep], "unreachable": {"n2": "down"}}
    pages = pages_of(served)

    cluster, newest = [await pages.html(f"view=events&show={show}") for show in ("cluster", "all")]
    older = await pages.html("view=events&show=all&before=110000")

    assert "fell off the bus" in cluster
    assert "The events of n2 are missing: down" in cluster
    assert "before=110000" in newest
    assert ("run 100." in newest, "run 100." in older, "run 99." in older) == (True, False, True)


async def test_rack_page_claims_no_more_than_its_record_shows():
    record = {"bound": "budget", "at_ms": 1000 * unix_seconds(), "bound_watts": 8640}
    record |= {"draw_watts": 8410, "is_draw_complete": True, "recorded_minutes": 600}
    record |= {"partial_minutes": 0, "over_minutes": 0}
    record["maximum"] = dict(record)
    highest = [
        record | {"domain": "bank:r01.b1", "over_minutes": 3, "draw_watts": 8700},
        record | {"domain": "rack:r01"},
        record | {"domain": "row:a", "partial_minutes": 5},
    ]
    pages = pages_of(documents() | {"/v1/racks/r01/history": {"highest": highest, "nodes": ["n2"]}})

    markup = await pages.html("rack=r01&period=7d")

    text = visible_text(markup)
    assert figures(markup)["rack:r01 highest budget"] == "8.41 kW"
    assert text.index("Never over") < text.index("Over in 3 min") < text.index("Not seen over")
    assert any(target.startswith("/v1/history/minutes?node=n2") for target in pages.requested)


async def test_active_fallback_is_in_the_headline():
    served = documents()
    verdict = served["/v1/cluster"]["racks"][0]["verdict"]
    verdict |= {"protection": "enforced", "budget_watts": 9000, "limit_watts": 5000}
    verdict["is_fallback"] = True

    text = visible_text(await pages_of(served).html())

    assert "Rack r01 is protected, under a fallback of 5.00 kW" in text
    assert "of 5.00 kW fallback" in text


@pytest.mark.parametrize(
    ("cookies", "now", "two_days_ago"),
    [
        ("", "12:00", "Wed 12:00"),
        ("a=b; esnode_zone=Europe/Berlin:60", "13:00", "Wed 13:00"),
        ("esnode_zone=No/Such_Zone:-330", "06:30", "Wed 06:30"),
        ("esnode_zone=../../etc/passwd:0", "12:00", "Wed 12:00"),
    ],
)
def test_times_are_in_the_readers_zone(monkeypatch, cookies, now, two_days_ago):
    monkeypatch.setattr("esnode.views.web.local_time.unix_seconds", lambda: NOON)

    clock = LocalClock(zone_of_cookies(cookies))

    assert (clock.text(NOON), clock.text(NOON - 2 * 86_400)) == (now, two_days_ago)


@given(st.text("aZ/_+-:0199.", max_size=12), st.integers(-999, 999), st.floats())
def test_any_cookie_and_any_time_are_shown_or_unknown(name, offset, moment):
    clock = LocalClock(zone_of_cookies(f"esnode_zone={name}:{offset}"))

    assert clock.name
    assert clock.text(moment) is None or ":" in clock.text(moment)


async def test_shared_gpu_shows_what_is_left_and_an_ended_job_its_gpu_use():
    served = documents()
    served["/v1/cluster/gpus"]["gpus"][0] |= {"is_shared": True, "shared_left_bytes": 3 * 2**30}
    (running,) = served["/v1/cluster/jobs"]["jobs"]
    ended = {key: value for key, value in running.items() if key != "scheduler"}
    ended |= {"id": "10", "state": "succeeded", "phase": "ended", "speed_ratio": None}
    ended |= {"started_at": "2020-03-01T22:00:00Z", "ended_at": "2020-03-01T23:30:00Z"}
    served["/v1/cluster/jobs"]["jobs"].append(ended | {"peak_gpu_memory_bytes": 5 * 2**30})
    pages = pages_of(served)

    job = visible_text(await pages.html("job=10"))

    assert "Shared, 3.0 GiB left" in visible_text(await pages.html("view=gpus"))
    assert "GPU memory 5.0 GiB" in job
    assert "GPU use -" in job
