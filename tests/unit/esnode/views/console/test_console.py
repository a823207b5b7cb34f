"""Tests the console's key bindings and content, with the test driver of the Textual framework."""

import copy
import re

import pytest
from rich.cells import cell_len

from cluster.status.conditions import Condition
from esnode.cli.console import SCREEN_NAMES
from esnode.client import AgentRefused, AgentUnreachable
from esnode.views.console import theme
from esnode.views.console.graphics import area, bar, resampled
from esnode.views.console.navigation import Navigation
from esnode.views.console.panels import Chart
from esnode.views.console.screens import MENU, charts
from esnode.views.console.screens.gpu import gpu_level
from esnode.views.console.screens.power import headroom_facts
from esnode.views.console.store import CLUSTER, CLUSTER_JOBS, STATUS, Store, Trend
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.views.consoles import CannedBackend, cluster_of, on_asyncio, piloted

HOSTILE = "[red]x[/]\x1b[2J\x07[/b]"
AS_TEXT = "[red]x[/]?[2J?[/b]"
JOB = {
    "id": "job1", "name": HOSTILE, "node": "id1", "node_name": "n0001", "state": "running",
    "phase": "running", "user": "ada", "priority": 4, "gpu_count": 1, "why": "", "started_at": None,
}  # fmt: skip


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    with running_agent(tmp_path_factory.mktemp("agent"), "--hardware=simulated:h100x2") as agent:
        wait_until(
            lambda: [gpu["up"] for gpu in agent.status()["gpus"]] == [True, True],
            seconds=60,
            why="GPUs",
        )
        paths = ("/status", "/v1/settings", "/v1/control/rules", "/v1/jobs", "/v1/power")
        return {path: agent.get(path).json() for path in paths}


@pytest.fixture
def backend(recorded):
    more = {"/v1/cluster": cluster_of(30), "/v1/cluster/jobs": {"jobs": [JOB], "nodes": []}}
    return CannedBackend(copy.deepcopy(recorded) | more)


def opened(backend, screen, store=None):
    """Open a screen without Textual."""
    store = store or Store(2.0)
    navigation = Navigation(store, screen, is_readonly=False)
    for _ in range(5):
        navigation.build()
        for query in navigation.used:
            entry = store.entries[query]
            entry.document = backend.documents.get(query.node + query.path.partition("?")[0])
            entry.received_at = 0
    return navigation


def as_text(lines):
    return ["".join(part.text for part in line) for line in lines]


def drawn(backend, screen, width=136, height=48):
    return as_text(opened(backend, screen).draw(width, height))


def line_of(lines, text):
    return " ".join(next(line for line in lines if text in line).split())


@pytest.mark.slow
def test_overview_counts_a_gpu_that_was_not_read_yet(backend):
    backend.documents["/status"]["gpus"][0]["up"] = None
    assert "1/2 up" in line_of(drawn(backend, "overview"), "avg draw")


@pytest.mark.parametrize(
    ("state", "lost", "text"),
    [
        ("pending", [], "The GPUs are unknown: the driver is still starting."),
        ("stalled", [], "The GPUs are unknown: the driver cannot be read."),
        ("failed", [], "The GPUs are unknown: the driver cannot be read."),
        ("ok", [{"what": "gpu:0", "reason": "off the bus"}], "no GPU answers|off the bus"),
        ("unavailable", [], "No GPUs detected."),
    ],
)
def test_unread_gpus_are_not_shown_as_none(backend, state, lost, text):
    status = backend.documents["/status"]
    driver = next(row for row in status["sources"] if row["collector"] == "gpu")
    status |= {"gpus": [], "risk_assessments": [], "sources": [driver | {"state": state}]}
    status["gpu_driver"]["lost"] = lost

    for screen in ("overview", "gpu", "orchestrator", "aiops"):
        shown = "\n".join(drawn(backend, screen, width=200))
        assert re.search(text, shown), screen
        assert state == "unavailable" or not ("No GPUs" in shown or "0 GPUs" in shown)


@on_asyncio
async def test_arrows_digits_help_mouse_and_quit_work(backend):
    async with piloted(backend, (80, 24)) as console:
        await console.sees("● ONLINE", "▶1 Overview", "F5 Refresh", "Q/F3 Quit")
        await console.press("up")
        await console.sees("▶n Machine")
        await console.press("down", "down")
        await console.sees("/ GPU & Power", "THROTTLE")
        await console.press("right", "enter")
        await console.sees(backend.documents["/status"]["gpus"][0]["uuid"])
        await console.press("escape", "8")
        await console.sees("Root-cause analysis")
        await console.pilot.click(offset=(5, 12))
        await console.sees("Cluster prod-a")
        await console.press("?")
        await console.sees("Keys: Racks & Nodes", "Undrain")
        await console.press("escape")
        await console.pilot.press("Q")
    assert console.app.return_code == 0


@on_asyncio
async def test_table_can_be_filtered_sorted_and_drilled_into(backend):
    backend.documents["id29/status"] = backend.documents["/status"] | {"hostname": "far-away"}
    async with piloted(backend, screen="cluster") as console:
        await console.press(*"/r03", "enter")
        assert "n0020" in console.text
        assert "n0019" not in console.text
        await console.press("escape", *"/draw>x")
        await console.sees("Invalid filter")
        await console.press("backspace", *"1k", "enter", "s", "r")
        assert "n0029" in console.line("┃ ▶")
        assert len(console.app.navigation.table.rows) == 29
        await console.press("enter", "1")
        await console.sees("n0029 (via n0000)", "far-away")
        await console.press("escape")
        await console.sees("/draw>1k", "NODE ▼")


@on_asyncio
async def test_an_action_needs_y_and_keeps_its_target_when_rows_move(backend):
    async with piloted(backend, screen="cluster", interval_seconds=300) as console:
        await console.press("down")
        changed = backend.documents["/v1/cluster"] = cluster_of(30)
        changed["nodes"].reverse()
        changed["cluster"]["name"] = "reversed"
        await console.press("f5")
        await console.sees("Cluster reversed")
        await console.press("d", "d", "enter", "d")
        await console.sees("Drain node n0001?", "$ esnode cluster drain")
        assert backend.commands == []
        await console.press("y")
        await console.until(lambda: backend.commands)
        assert backend.commands == [("cluster", "drain", "--wait=0s", "id1")]


@on_asyncio
async def test_gpu_is_drained_by_its_uuid(backend):
    uuid = backend.documents["/status"]["gpus"][0]["uuid"]
    notice = Condition.of("gpu_drained", "GPU 0 is drained: fan", uuid).describe()
    backend.documents["/status"] |= {"cluster": {"node": "n1"}, "conditions": [notice]}
    async with piloted(backend, screen="gpu", interval_seconds=300) as console:
        await console.sees("GPU 0 is drained: fan")
        await console.press("right", "d")
        await console.sees("Drain GPU 0 of n1?")
        await console.press("y")
        await console.until(lambda: backend.commands)
        assert backend.commands == [("cluster", "drain", "--wait=0s", f"--gpu={uuid}", "n1")]


@on_asyncio
async def test_readonly_hides_and_ignores_actions(backend):
    async with piloted(backend, is_readonly=True) as console:
        for keys in ("cd", "jm", "x", ("6", "right", "space")):
            await console.press(*keys)
            assert not {"Drain", "Migrate", "Stop", "Toggle", "Confirm"} & set(console.text.split())
            assert len(console.app.screen_stack) == 1


@on_asyncio
async def test_markup_and_escape_codes_stay_text(backend):
    backend.documents["job1"] = {"is_following": True, "lines": [{"id": 0, "text": f"> {HOSTILE}"}]}
    async with piloted(backend, screen="jobs") as console:
        await console.sees(AS_TEXT)
        await console.press("x")
        await console.sees(f"Stop job {AS_TEXT} of ada?")
        await console.press("y", "enter")
        await console.sees(f"> {AS_TEXT}", f"Logs / {AS_TEXT}")


@on_asyncio
async def test_losing_the_agent_keeps_aged_data_and_reconnects(backend, recorded):
    async with piloted(backend, screen="gpu", interval_seconds=0.2) as console:
        backend.documents["/status"] = AgentUnreachable("refused")
        await console.sees("✗ OFFLINE", "Agent unreachable", " s old", "H100")
        backend.documents["/status"] = recorded["/status"]
        await console.sees("● ONLINE")
        assert "unreachable" not in console.text


@pytest.mark.parametrize("size", [(26, 3), (66, 22), (136, 48)])
def test_every_screen_fits(backend, size):
    assert SCREEN_NAMES == MENU
    backend.documents["/v1/cluster/jobs"] = {"jobs": [JOB | {"name": "訓練" * 40}], "nodes": []}
    for screen in MENU:
        lines = drawn(backend, screen, *size)
        assert {cell_len(line) for line in lines} == {size[0]}
        assert len(lines) <= size[1]
        assert "Unexpected" not in lines[0]


def test_a_malformed_document_is_a_message(backend):
    backend.documents["/status"]["gpus"] = [7]
    assert "Unexpected response" in drawn(backend, "gpu")[0]


def test_a_gpu_under_a_power_brake_is_marked(backend):
    gpu = backend.documents["/status"]["gpus"][0]
    gpu["power_throttle"] = True
    gpu["health"]["throttle_reasons"] = ["sw_power_cap"]
    assert "!" not in line_of(drawn(backend, "gpu"), "PWR")

    gpu["health"]["throttle_reasons"] = ["hw_power_brake_slowdown"]
    assert "!" in line_of(drawn(backend, "gpu"), "PWR")


@pytest.mark.parametrize(
    ("level", "celsius", "expected"),
    [("ok", 84, "ok"), ("hot", 72, "critical"), (None, None, "ok")],
)
def test_gpu_is_hot_by_the_agents_level(level, celsius, expected):
    gpu = {"up": True, "thermal_level": level, "temperature_celsius": celsius}

    assert gpu_level(gpu) == expected


def test_problems_are_marked_and_unknown_is_not_zero(backend):
    status = backend.documents["/status"]
    status["gpus"][0] |= {
        "temperature_celsius": 91,
        "thermal_level": "hot",
        "thermal_throttle": True,
    }
    status["gpus"][1] = {"uuid": "GPU-x", "gpu": "1", "up": False, "reason": "fell off the bus"}
    status |= {
        "cpu_util_percent": 85,
        "bmc_temperatures": [{"sensor": "Inlet Temp", "celsius": 24}],
    }
    lines = drawn(backend, "overview")
    assert "✗ 85%" in line_of(lines, "cores")
    assert "inlet 24°C, exhaust -" in line_of(lines, "inlet")
    assert "✗" in line_of(lines, "THERM")
    assert "0" not in line_of(lines, "DOWN")
    assert "GPU 1" in line_of(lines, "fell off the bus")


@pytest.mark.parametrize(
    ("has_token", "is_public", "expected"),
    [(False, True, "none"), (True, False, "loopback only"), (True, True, "✗ public")],
)
def test_orchestrator_screen_shows_exposure(backend, has_token, is_public, expected):
    api = {"enabled": True, "has_token": has_token, "allow_public": is_public}
    backend.documents["/v1/settings"]["orchestrator"] = api
    assert f"Exposure {expected}" in line_of(drawn(backend, "orchestrator"), "Exposure")


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"limited_by": "thermal"}, "thermal"),
        ({"limited_by": None}, "node cap"),
        ({"set_by": "other", "limited_by": None}, "other tool"),
    ],
)
def test_the_source_of_a_cap_is_named(backend, reported, expected):
    device = {"device": "g", "kind": "gpu", "index": 0, "set_by": "esnode"}
    device |= {"draw_watts": 390, "limit_watts": 400, "maximum_watts": 700}
    backend.documents |= {
        "/v1/cluster": cluster_of(1),
        "/v1/power": {"devices": [device | reported], "currencies": [{}]},
    }
    assert expected in line_of(drawn(backend, "power"), "gpu0")


@pytest.mark.parametrize(
    ("watts", "expected"), [(5700, "5,700 W: nodes 5,000 W, unaccounted 700 W"), (None, AS_TEXT)]
)
def test_the_power_screen_shows_the_rack_meter(backend, watts, expected):
    backend.documents["/v1/power"]["rack_meter"] = {
        "watts": watts, "reason": HOSTILE, "nodes_watts": 5000, "unaccounted_watts": 700,
        "nodes_missing_count": 0,
    }  # fmt: skip

    assert expected in line_of(drawn(backend, "power"), "Metered")


def test_usable_watts_are_an_upper_bound_while_a_reserve_is_too_low():
    verdict = {"unmet_conditions": [{"kind": "reserve_too_low"}]}
    budget = {"headroom": {"usable_watts": 900, "margin_watts": 120}, "verdict": verdict}

    assert list(headroom_facts(budget)) == [
        ("Headroom", "usable at most 900 W; reserved: margin 120 W")
    ]


def test_power_screen_shows_the_tree_of_rows(backend):
    row = {
        "id": "row:a", "racks": ["r01"], "budget_watts": 3000, "peak_watts": None, "grade": "A",
        "limit_watts": None, "draw_watts": 2900, "is_draw_complete": True, "caps_watts": 2910,
        "is_binding": True, "cut_from_watts": 3400,
    }  # fmt: skip
    site = {"id": "site:main", "racks": ["r01", "r02"], "is_binding": False, "cut_from_watts": None}
    backend.documents["/v1/cluster"]["domains"] = [row, row | site]

    lines = drawn(backend, "power")

    assert "holds nodes back; cut from 3.40 kW" in line_of(lines, "row-a")
    site_at, row_at = (max(line.find(name) for line in lines) for name in (" site ", " row-a "))
    assert row_at == site_at + 2


def test_spikes_are_counted_from_history(backend):
    points = list(enumerate([100, 900, 950, 100, 800]))
    history = {"from_ms": 0, "to_ms": 4, "step_ms": 1, "series": [{"points": points}]}
    backend.documents["/v1/history"] = history
    backend.documents["/status"]["node_power_envelope_watts"] = 500
    assert "950 W, 2 spikes above 500 W" in line_of(drawn(backend, "overview"), "Peak")


def test_missing_samples_are_drawn_as_gaps():
    trend = Trend()
    for at, value in ((0, 0), (2, 8), (2, 8), (10, 4)):
        trend.add(value, at, 2)
    assert area(list(trend.values), 8, 6, 1) == ["▁█   ▄"]
    assert resampled(list(trend.values), 3) == [8, None, 4]
    assert [part.text for part in bar(None, 5, 10)(10)] == ["-"]


def test_aiops_screen_shows_incidents_and_risk_factors(backend):
    incident = {
        "timestamp_ms": 1, "ended_ms": None, "root_cause": "power_cap", "confidence": 0.9,
        "details": "clocks fell", "gpu_indices": [0], "causes": [{"next_step": "Raise the cap."}],
    }  # fmt: skip
    risks = [
        {"index": 0, "risk_score": None, "level": "unknown", "factors": [], "verdicts": []},
        {"index": 1, "risk_score": 75, "level": "critical", "factors": ["ECC"], "verdicts": []},
    ]
    backend.documents["/status"] |= {"rca_events": [incident], "risk_assessments": risks}
    lines = drawn(backend, "aiops", 66, 22)
    assert "power_cap high clocks fell" in line_of(lines, "power_cap")
    assert "Raise the cap." in line_of(lines, "Next step")
    assert "✗ 1 75" in line_of(lines, "CRITICAL")
    assert "0 - " in line_of(lines, "UNKNOWN")
    assert "GPU 1" in line_of(lines, "ECC")


@pytest.mark.parametrize(
    ("after", "marks"), [("critical", {"✗"}), ("warning", {"!"}), ("normal", set())]
)
def test_the_timeline_marks_a_risk_by_its_new_level(backend, after, marks):
    event = {
        "id": 1, "at": "2026-01-01T00:00:00Z", "kind": "risk", "subject": "GPU-a", "node": "n1",
        "before": "unknown", "after": after, "reason": "GPU 1 scores",
    }  # fmt: skip
    backend.documents["/v1/cluster/timeline"] = {"events": [event]}
    assert set(line_of(drawn(backend, "timeline"), "scores")) & set("!✗") == marks


def overload(backend):
    """Put rack r01 over its budget, with n0001 ignoring its cap."""
    cluster = backend.documents["/v1/cluster"] = cluster_of(3)
    cluster["nodes"][1]["conditions"] = [Condition.of("power_cap_ignored").describe()]
    cluster["warnings"] = [
        {
            "code": "rack-over-budget", "severity": "critical", "subject": "r01",
            "text": "draws 5,276 W of a budget of 4,200 W (126%)", "since_seconds": 300,
        }
    ]  # fmt: skip


@pytest.mark.parametrize("size", [(80, 24), (160, 50)])
@on_asyncio
async def test_overload_is_on_every_screen_until_it_ends(backend, size):
    overload(backend)
    async with piloted(backend, size, interval_seconds=300) as console:
        for key in "12345678cpvjtna":
            await console.press(key)
            header, *lines = console.app.plain_text().splitlines()
            banner = "".join(lines[:2])
            assert "critical" in header
            assert "✗ rack r01: Draws 5,276 W" in banner
            assert "for 5m  +1 more" in banner
        await console.sees("Next: Run `esnode power status", "Next: Move its jobs")
        backend.documents["/v1/cluster"] = cluster_of(3)
        await console.press("f5")
        await console.sees("No active alerts.")
        assert "✗" not in console.text


@on_asyncio
async def test_header_shows_a_freeze(backend):
    backend.documents["/v1/cluster"] = cluster = cluster_of(3)
    cluster["cluster"]["freezes"] = [{"rack": None, "except_racks": ["r02"]}]
    async with piloted(backend) as console:
        await console.sees("PARTLY FROZEN")


@pytest.mark.parametrize(("kind", "has_banner"), [("gpu_fault", True), ("power_capped", False)])
@on_asyncio
async def test_banner_without_a_cluster_shows_conditions_that_need_attention(
    backend, kind, has_banner
):
    backend.documents["/v1/cluster"] = AgentRefused("no cluster", code="no-cluster")
    backend.documents["/status"]["conditions"] = [Condition.of(kind, HOSTILE).describe()]
    async with piloted(backend) as console:
        await console.sees("standalone")
        assert (AS_TEXT in console.text) is has_banner
        await console.press("a")
        await console.sees(AS_TEXT)


@pytest.mark.parametrize("screen", ["cluster", "power"])
def test_bars_of_an_overloaded_rack_and_its_offender_are_red(backend, screen):
    overload(backend)
    lines = opened(backend, screen).draw(136, 48)
    red = as_text(
        line
        for line in lines
        if any("■" in p.text and p.style.color == theme.RED.color for p in line)
    )
    assert [name for name in ("r01", "n0000", "n0001") if name in "".join(red)] == ["r01", "n0001"]


def test_intended_capping_and_recovery_are_not_marked(backend):
    backend.documents["/status"]["gpus"][0] |= {"power_throttle": True}
    assert "!" not in line_of(drawn(backend, "gpu"), "PWR")
    reasons = {
        "GPU 0 is ok, was warm": "heat",
        "GPU 0 is warm, was ok": "heat",
        "lowered by the rack's power budget": "rca",
        "lowered by a program other than esnode": "rca",
    }
    events = [
        {"id": text, "at": "2026-01-01T00:00:00Z", "kind": kind, "subject": kind, "reason": text}
        for text, kind in reasons.items()
    ]
    backend.documents["/v1/cluster/timeline"] = {"events": events}
    lines = drawn(backend, "timeline")
    assert ["!" in line_of(lines, text) for text in reasons] == [False, True, False, True]


def test_narrow_tables_keep_cap_and_utilization(backend):
    gpu = {
        "node_name": "n0001", "index": 0, "uuid": "GPU-a", "name": "H100", "state": "capped",
        "power_watts": 390, "cap_watts": 400, "utilization_ratio": 1, "temperature_celsius": None,
        "memory_used_bytes": None, "memory_total_bytes": None, "jobs": ["train"],
    }  # fmt: skip
    missing = {"unreachable": {"n0002": "timed out"}, "warning": None}
    backend.documents["/v1/cluster/gpus"] = {"gpus": [gpu]} | missing
    lines = drawn(backend, "gpus", 77, 22)
    assert "390 W 400 W 100%" in line_of(lines, "train")
    assert "n0002" in line_of(lines, "timed out")
    backend.documents["/v1/cluster"]["nodes"][0]["flags"] = ["power_gate_closed", "power_capped"]
    assert {"CAP", "UTIL"} <= set(line_of(drawn(backend, "cluster", 66, 22), "SEEN").split())


def test_processes_show_the_name_and_user_of_their_job(backend):
    process = {"pid": 4242, "name": "python", "keeper": {"kind": "esnode", "name": "job1"}}
    backend.documents["/status"]["gpus"][0]["processes"] = [process]
    backend.documents["/v1/jobs"] = {"jobs": [JOB | {"name": "train"}]}
    assert {"ada", "train"} <= set(line_of(drawn(backend, "gpu"), "4242").split())


@pytest.mark.parametrize(("cause", "is_listed"), [("power", False), ("drain", True)])
def test_lone_node_lists_no_blocked_migration_for_a_power_cap(backend, cause, is_listed):
    cluster = backend.documents["/v1/cluster"]
    cluster["nodes"] = [node for node in cluster["nodes"] if node["is_asked"]]
    backend.documents["/v1/migrations"] = {"held": [{"job": "job1", "cause": cause, "reason": ""}]}

    assert any("blocked" in line for line in drawn(backend, "jobs")) == is_listed


def test_migrations_are_named_and_aborted_ones_do_not_pile_up(backend):
    cancelled = {"id": "job2", "state": "stopped", "is_cancelled": True, "submitted_at": None}
    backend.documents["/v1/cluster/jobs"]["jobs"] = [JOB | {"name": "train"}, JOB | cancelled]
    aborted = dict.fromkeys(("name", "to_name", "detail", "reason", "by"), "")
    aborted |= {"step": "aborted", "outcome": "aborted", "checkpoint_bytes": None}
    backend.documents["/v1/migrations"] = {
        "migrations": [
            {**aborted, "job": job, "began_at": f"2026-01-01T00:00:0{at}Z"}
            for at, job in enumerate(["job1"] * 3 + ["job2"] * 3)
        ]
    }
    backend.documents["/v1/migrations"]["held"] = [{"job": "job1", "cause": "power", "reason": ""}]
    lines = drawn(backend, "jobs")
    assert "!" not in line_of(lines, "blocked")
    (line,) = (line for line in lines if "aborted" in line)
    assert "train" in line
    assert "aborted 3 times" in line


def test_wrapped_rows_show_their_whole_reason_and_scroll_with_the_cursor(backend):
    jobs = [JOB | {"id": f"job{n}", "why": f"{'because ' * 14}end{n}."} for n in range(60)]
    backend.documents["/v1/cluster/jobs"]["jobs"] = jobs
    navigation = opened(backend, "jobs")
    for at in (*range(60), *range(58, -1, -1)):
        navigation.table.move(at - navigation.table.state.cursor)
        assert f"end{at}." in "".join(as_text(navigation.draw(136, 48)))
    lines = as_text(navigation.draw(136, 48))
    navigation.click(10, next(y for y, line in enumerate(lines) if "end2." in line))
    assert navigation.table.selected["id"] == "job2"


def test_chart_has_a_time_axis_and_its_limit_as_a_line():
    chart = Chart("", [10, None, 90], str, 100, is_stretched=True, step_seconds=60, limits=[50] * 3)
    *rows, axis = as_text(chart.draw(34, 6, is_focused=False))
    assert rows[2] == " 50 " + "─" * 30
    assert rows[-1] == "  0 " + "▄" * 10 + " " * 10 + "█" * 10
    assert axis.split() == ["-3m", "-2m", "-1m", "now"]


def test_disk_usage_agrees_between_screens_and_leaves_out_reserved_blocks(backend):
    root = {"mountpoint": "/", "size_bytes": 250, "free_bytes": 220, "available_bytes": 70}
    backend.documents["/status"]["filesystems"] = [root | {"device": "vdz"}]
    assert "30%, 70 B free" in line_of(drawn(backend, "overview"), "Disk /")
    assert "30 B 70 B 30%" in line_of(drawn(backend, "network"), "vdz")


def test_queries_to_all_nodes_are_sent_rarely_and_only_by_their_screens(backend):
    store = Store(2.0)
    used = opened(backend, "overview", store).used
    assert {query.path for query in used if "/cluster" in query.path} == {CLUSTER.path}
    opened(backend, "jobs", store)
    for query in (STATUS, CLUSTER_JOBS):
        store.entries[query].requested_at = 0
    assert (store.due_at(STATUS), store.due_at(CLUSTER_JOBS)) == (2, 6)


def test_spikes_are_refreshed_every_minute(backend):
    store = Store(2.0)
    store.entries[STATUS].document, store.entries[STATUS].received_at = backend.fetch(STATUS), 0
    navigation = Navigation(store, "overview", is_readonly=False)
    navigation.build()
    assert [each.seconds for each in navigation.used if each.window_seconds == charts.DAY] == [60]


def test_node_draw_is_one_figure_while_the_meter_is_late(backend):
    backend.documents["/status"]["node_power_watts"] = 1512
    backend.documents["/v1/power"]["cap"] |= {"draw_watts": 726, "in_force_watts": 1447}
    for screen in ("overview", "gpu", "efficiency", "agent"):
        assert "726 W" in line_of(drawn(backend, screen), "Node draw")


@on_asyncio
async def test_small_terminal_shows_model_fan_temperature_and_job(backend):
    gpu = backend.documents["/status"]["gpus"][0]
    gpu["fan_percent"] = 47
    listed = {
        "uuid": gpu["uuid"],
        "temperature_celsius": 87,
        "thermal_level": "hot",
        "jobs": ["train"],
    }
    backend.documents |= {"/v1/cluster": cluster_of(3), "/v1/cluster/gpus": {"gpus": [listed]}}
    async with piloted(backend, (80, 24)) as console:
        await console.sees("/ Overview", "H100", "THROTTLE")
        await console.press("2")
        await console.sees("H100", "FAN", "47%", "Processes")
        await console.press("p")
        await console.sees("87°C  train", "← Screens")
        assert console.line("87°C").startswith("┃  ✗")


def test_power_screen_of_a_large_cluster_requests_no_gpu_list(backend):
    assert "/v1/cluster/gpus" not in {query.path for query in opened(backend, "power").used}


@pytest.mark.slow
def test_overview_lists_a_lost_gpu_once(backend):
    status = backend.documents["/status"]
    reason = "GPU 1 has fallen off the bus"
    status["gpus"][1] |= {"up": False, "reason": reason}
    status["gpu_driver"]["lost"] = [{"what": "gpu:1", "reason": reason}]

    (line,) = (line for line in drawn(backend, "overview") if reason in line)

    assert line.count("GPU 1") == 1


@pytest.mark.slow
def test_overview_says_that_a_node_has_no_budget(backend):
    backend.documents["/v1/power"]["state"] = "ungoverned"
    assert "no budget" in line_of(drawn(backend, "overview"), "Control")
