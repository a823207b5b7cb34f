"""The tables of `esnode cluster status`: widths, markers and filters."""

import copy
import dataclasses
from typing import Any

import pytest

from esnode.base.text import short_duration
from esnode.cli.cluster.node import render_node
from esnode.cli.cluster.screen import StatusOptions, render, summary, views, warnings
from esnode.views.text.cluster_text import (
    Units,
    cell_text,
    colored,
    long_watts,
    plain,
    quantity,
    watts,
)
from esnode.views.text.tables.columns import NODE_COLUMNS, RACK_COLUMNS
from esnode.views.text.tables.filter import parse_filter
from esnode.views.text.tables.table import TableStyle, lay_out
from tests.support.builders.cluster_documents import (
    UNKNOWN,
    node,
    rack,
    silent_node,
    small_cluster,
    status_document,
    warning,
)
from tests.support.builders.cluster_documents import quantity as given
from tests.support.builders.cluster_documents import quantity as known

WIDE = StatusOptions(style=TableStyle())


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        pytest.param(UNKNOWN, "-", id="not-reported"),
        pytest.param(None, "-", id="not-in-the-document"),
        pytest.param(given(0.0), "0", id="a-real-zero"),
        pytest.param(given(950.0), "950", id="measured"),
        pytest.param(given(9800.0, estimated=True), "~9.80k", id="estimated"),
        pytest.param(given(9800.0, age=31.0), "9.80k?", id="last-known"),
        pytest.param(given(9800.0, age=31.0, estimated=True), "~9.80k?", id="both"),
        pytest.param(given(9800.0, age=None), "9.80k", id="age-unknown"),
        pytest.param({"value": "many"}, "-", id="no-number"),
        pytest.param({"value": True}, "-", id="no-number-either"),
    ],
)
def test_quantity_is_formatted_with_its_markers(value: Any, expected: str) -> None:
    assert quantity(value, watts) == expected


@pytest.mark.parametrize(
    ("value", "units", "short", "long"),
    [
        pytest.param(0.4, Units.AUTO, "0", "0 W", id="nothing"),
        pytest.param(999.4, Units.AUTO, "999", "999 W", id="below-a-thousand"),
        pytest.param(999.6, Units.AUTO, "1.00k", "1,000 W", id="rounds-up"),
        pytest.param(3210.0, Units.AUTO, "3.21k", "3.21 kW", id="three-figures"),
        pytest.param(12_949.0, Units.AUTO, "12.9k", "12.9 kW", id="tens"),
        pytest.param(129_490.0, Units.AUTO, "129k", "129 kW", id="hundreds"),
        pytest.param(1_294_900.0, Units.AUTO, "1.29M", "1.29 MW", id="mega"),
        pytest.param(12_949.0, Units.WATTS, "12,949", "12,949 W", id="watts"),
        pytest.param(950.0, Units.KILOWATTS, "0.95", "0.95 kW", id="kilowatts"),
    ],
)
def test_watts_are_written_in_three_figures_or_in_one_unit(
    value: float, units: Units, short: str, long: str
) -> None:
    assert (watts(value, units), long_watts(value, units)) == (short, long)


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        pytest.param(None, "-", id="unknown"),
        pytest.param(-1.0, "0s", id="a-clock-that-went-back"),
        pytest.param(0.2, "0s", id="now"),
        pytest.param(99.9, "99s", id="seconds"),
        pytest.param(360, "6m", id="minutes"),
        pytest.param(7200, "2h", id="hours"),
        pytest.param(200_000, "2d", id="days"),
    ],
)
def test_time_spans_are_short(seconds: float | None, expected: str) -> None:
    assert short_duration(seconds) == expected


def test_control_characters_from_peers_are_escaped() -> None:
    assert cell_text("0.4\x1b[2J\nx") == "0.4?[2J?x"


def test_node_without_data_shows_dashes_not_zero() -> None:
    row = silent_node("n09")

    table = lay_out([row], NODE_COLUMNS[:14], TableStyle(has_header=False))

    assert table.text.split() == ["n09", "r01", "alive", *["-"] * 11]


def test_stale_values_of_a_silent_node_are_marked() -> None:
    table = lay_out([node("n05", state="failed")], NODE_COLUMNS[:12], TableStyle(has_header=False))

    assert table.text.split()[5:] == ["3.21kW?", "3.40kW?", "8/8?", "92%?", "71%?", "81°C?", "6?"]


def test_summary_shows_health_view_and_counts() -> None:
    text = summary(small_cluster(), TableStyle())

    assert text.splitlines() == [
        "CLUSTER prod-a (7c1e0000)  degraded  11/12 nodes see the same members   "
        "as seen by n03  12:04:31Z",
        " nodes  3: 1 alive, 1 suspect, 1 failed             versions 0.13.0 ×11, 0.12.0 ×1",  # noqa: RUF001  # as people write it
        " power  38.2 kW  racks with a budget (1/2): 12.9 kW of 14.0 kW (92%)  caps 42.0 kW  "
        "oldest reading 1s",
        " gpus   96: 81 busy, 12 idle, 3 unhealthy",
        " work   63 running, 2 migrating, 1 on unreachable nodes, 4 queued",
    ]


def test_power_summary_wraps_on_a_narrow_screen() -> None:
    document = small_cluster()
    document["cluster"]["power"] |= {
        "budget_watts": known(45_000.0),
        "headroom_watts": known(6_800.0),
        "stranded_watts": known(1_450.0),
    }

    lines = summary(document, TableStyle(width=80)).splitlines()

    assert [line for line in lines if "kW" in line or "oldest" in line] == [
        " power  38.2 kW of 45.0 kW budget (85%)  caps 42.0 kW  6.80 kW left",
        "        unreachable nodes may draw 1.45 kW above their floors  oldest reading 1s",
    ]


def test_partial_caps_are_not_compared_with_total_draw() -> None:
    document = small_cluster()
    part = known(2850.0, estimated=True)
    document["cluster"]["power"] |= {"draw_watts": known(5720.0), "cap_watts": part}
    row = rack("r01", power={"draw_watts": known(5720.0), "cap_watts": part})

    assert "  caps ~2.85 kW (some nodes only)  oldest" in summary(document, TableStyle())
    assert lay_out([row], RACK_COLUMNS[2:7], TableStyle(has_header=False)).text.split() == [
        "5.72kW", "-", "-", "~2.85kW",
    ]  # fmt: skip


def test_summary_omits_unknown_figures() -> None:
    document = status_document(silent_node("n01"))
    document["cluster"] |= {
        "view": {"digest": None, "members": 1, "agreeing": None, "asked": None},
        "versions": {},
        "power": dict.fromkeys(document["cluster"]["power"], UNKNOWN),
        "gpus": dict.fromkeys(("total", "busy", "idle", "unhealthy")),
        "jobs": dict.fromkeys(("running", "migrating", "held", "queued")),
    }

    assert summary(document, TableStyle()).splitlines() == [
        "CLUSTER prod-a (7c1e0000)  healthy   as seen by n03  12:04:31Z",
        " nodes  1: 1 alive",
        " power  -",
        " gpus   -",
    ]


def test_isolation_is_shown_in_capitals() -> None:
    document = status_document(node("n01"), state="isolated")

    assert "  ISOLATED  " in summary(document, TableStyle())


def test_rack_row_shows_alive_of_expected_nodes() -> None:
    row = rack("r02", "alive", "degraded", "failed", "left", "removed")

    table = lay_out([row], RACK_COLUMNS[:16], TableStyle(has_header=False))

    assert table.text.split() == [
        "r02", "2/3", "12.9kW", "14.0kW", "92", "14.0kW", "-", "400W", "700W", "-", "-", "ok",
        "32/32", "84°C", "detail,", "2s", "old",
    ]  # fmt: skip


@pytest.mark.parametrize("width", [40, 60, 80, 100, 120, 200])
def test_every_line_of_the_tables_fits_the_terminal(width: int) -> None:
    document = small_cluster()
    document["nodes"].append(node("gpu-17.hall-2.a-rather-long-name", flags=["a", "b", "c" * 40]))

    lines = render(
        document, StatusOptions(parts=("racks", "nodes"), style=TableStyle(width=width))
    ).splitlines()

    assert all(len(line) <= width for line in lines if not line.startswith("!"))
    header = next(line for line in lines if line.startswith("NODE"))
    assert {"NODE", "STATE"} <= set(header.split())


def test_eighty_columns_keep_what_matters_and_only_wide_names_the_rest() -> None:
    options = StatusOptions(parts=("nodes",), style=TableStyle(width=80))

    text = render(small_cluster(), options)
    wide = render(
        small_cluster(), StatusOptions(parts=("nodes",), style=options.style, is_wide=True)
    )

    assert {"DRAW", "CAP", "TMAX", "FLAGS"} <= set(text.splitlines()[0].split())
    assert "no room" not in text
    assert "(no room for ver, " in wide


def test_empty_columns_are_dropped_first() -> None:
    rows = [
        node(
            "n01",
            power={"draw_watts": UNKNOWN, "cap_watts": UNKNOWN, "limit_watts": UNKNOWN},
            gpus={**node("n01")["gpus"], "cap_watts": UNKNOWN},
        )
    ]

    table = lay_out(rows, NODE_COLUMNS[:14], TableStyle(width=62))

    assert table.hidden_columns == ("VER", "DRAW", "CAP", "FLAGS")


def test_output_without_color_has_the_same_text() -> None:
    document = small_cluster()

    bare = render(document, WIDE)
    painted = render(document, dataclasses.replace(WIDE, style=TableStyle(paint=colored)))

    assert "\x1b[31mfailed" in painted
    import click

    assert click.unstyle(painted) == bare


def test_warnings_are_listed_worst_first() -> None:
    text = warnings(
        [
            warning("a-b", "info", "cluster", "one agent is newer"),
            warning("c-d", "warning", "n05", "suspect"),
            warning("e-f", "critical", "r02", "draws more than its cap"),
        ],
        TableStyle(),
    )

    assert text.splitlines() == [
        "! critical: r02: draws more than its cap (for 6m)",
        "! warning: n05: suspect (for 6m)",
        "- info: one agent is newer (for 6m)",
    ]


@pytest.mark.parametrize("width", [40, 80])
def test_a_long_warning_is_broken_between_words(width: int) -> None:
    text = "its agent was stopped or starts anew, or the machine is down, or it is gone for good"

    lines = warnings([warning("a", "warning", "n05", text)], TableStyle(width=width)).splitlines()

    assert len(lines) > 1
    assert all(len(line) <= width for line in lines)
    assert " ".join(line.strip() for line in lines) == f"! warning: n05: {text} (for 6m)"


def test_flags_column_outranks_less_useful_columns() -> None:
    rows = [node("n05", state="suspect", accusers=["n01", "n03"], flags=["stale"])]

    table = lay_out(rows, NODE_COLUMNS[:14], TableStyle(width=80))

    assert "stale,suspected-by-2" in table.text
    assert "VRAM" in table.hidden_columns


def test_differing_views_are_listed_with_their_differences() -> None:
    own = "4182ab90cd12ef34"
    document = status_document(
        node("n01"),
        views=[
            {"id": "1", "name": "n01", "answered": True, "digest": own, "sees": {"alive": 3}},
            {"id": "2", "name": "n02", "answered": False, "digest": None, "sees": {}},
            {
                "id": "3",
                "name": "n03",
                "answered": True,
                "digest": "ffff000011112222",
                "sees": {"alive": 2, "failed": 1, "left": 0},
                "disagreements": [{"subject": "n01", "state": "failed", "here": "alive"}],
            },
            {"id": "4", "name": "n04", "asked": False, "answered": False, "digest": None},
        ],
    )

    assert views(document, TableStyle()).splitlines() == [
        "VIEWS  2 of 4 members answered, 1 see the same; 1 not queried yet: run the command again",
        " n02: no answer",
        " n03: hash ffff0000, sees 2 alive, 1 failed",
        "   n01 is failed there, alive here",
    ]


def test_node_detail_shows_all_fields() -> None:
    known = render_node(
        node("n05", state="suspect", accusers=["n01"], observed_address="10.9.0.1:7947"),
        units=Units.AUTO,
        paint=plain,
    )
    unknown = render_node(silent_node("n09", state="failed"), units=Units.AUTO, paint=plain)

    assert "state        suspect for 60m\n" in known
    assert "announced, 10.9.0.1:7947 observed\n" in known
    assert "draw         3.21 kW?  (nvml, 1s old)\n" in known
    assert "reported by  n01\n" in known
    assert "draw         -\n" in unknown
    assert "gpus         -\n" in unknown
    assert " 0\n" not in unknown.replace("flaps        0\n", "")


def paths_of(document: Any, path: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    items = (
        document.items()
        if isinstance(document, dict)
        else enumerate(document)
        if isinstance(document, list)
        else ()
    )
    found = [path] if path else []
    for name, value in items:
        found += paths_of(value, (*path, name))
    return found


KEPT = {"schema", "cluster", "nodes", "racks", "warnings", "name", "state", "id"}


def is_total_draw(path):
    """Every supported agent serves the total draw of the cluster and of each rack."""
    return path[0] != "nodes" and (path[-1] == "power" or "total_draw_watts" in path)


OPTIONAL = [
    path
    for path in paths_of(small_cluster())
    if isinstance(path[-1], str)
    and not (path[-1] in KEPT or path[0] == "asked" or is_total_draw(path))
]


@pytest.mark.parametrize("path", OPTIONAL, ids=lambda path: ".".join(map(str, path)))
def test_an_agent_that_leaves_a_field_out_is_still_shown(path: tuple[Any, ...]) -> None:
    for is_there in (True, False):
        document = copy.deepcopy(small_cluster())
        inner = document
        for name in path[:-1]:
            inner = inner[name]
        if is_there:
            inner[path[-1]] = None
        else:
            del inner[path[-1]]
        text = render(document, dataclasses.replace(WIDE, is_wide=True))
        assert "n01" in text


def test_empty_filter_result_prints_a_message() -> None:
    """A filter that matches no node prints a message.

    `cluster status` applies the filter first, so the renderer gets a document without nodes.
    """
    document = small_cluster() | {"nodes": [], "warnings": []}
    options = StatusOptions(
        style=TableStyle(), parts=("nodes",), condition=parse_filter("draw>3k", NODE_COLUMNS)
    )

    assert render(document, options) == "(no rows match --filter)"
