"""Rows and circuits appear with the bound in force, the closest first, and with their alerts."""

import pytest

from esnode.federation.status.domains import cluster_limit_watts
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of


def domain(domain_id, draw_watts, budget_watts, **more):
    summary = {"id": domain_id, "racks": ["r01"] if domain_id.startswith("row") else []}
    summary |= dict.fromkeys(("peak_watts", "limit_watts", "caps_watts"))
    summary |= {"draw_watts": draw_watts, "budget_watts": budget_watts, "grade": "A"}
    return summary | {"is_draw_complete": True, "is_binding": False} | more


def served_with(*domains, **verdict):
    served = documents()
    served["/v1/cluster"]["domains"] = list(domains)
    served["/v1/cluster"]["racks"][0]["verdict"] |= verdict
    return served


async def test_limited_row_and_bank_are_compared_with_their_limits():
    row = domain("row:a", 5660, 10_000, limit_watts=7000)
    pages = pages_of(served_with(row, domain("bank:r01.b1", 1300, 2390, limit_watts=1590)))

    shown = figures(await pages.html("rack=r01"))

    assert shown["row:a draw"] == "5.66 kW of 7.00 kW limit (81%), budget 10.0 kW"
    assert shown["bank:r01.b1 draw"] == "1.30 kW of 1.59 kW limit (82%), budget 2.39 kW"


@pytest.mark.parametrize(
    ("row_limit", "rack_limit", "expected"),
    [(None, None, None), (7000, None, 7000), (7000, 6000, 6000), (None, 11_000, None)],
)
def test_clusters_limit_is_the_lowest_that_covers_it(row_limit, rack_limit, expected):
    row = domain("row:a", 5660, 10_000, limit_watts=row_limit)
    cluster = served_with(row, budget_watts=12_000, limit_watts=rack_limit)["/v1/cluster"]
    cluster["cluster"]["power"]["budget_watts"]["value"] = 10_000

    assert cluster_limit_watts(cluster) == expected


async def test_circuits_alert_leads_to_its_rack_and_is_listed_there():
    served = served_with(domain("bank:r01.b2", 2600, 2390))
    text = "draws 2,600 W of a budget of 2,390 W"
    warning = {"code": "domain-over-budget", "severity": "critical", "subject": "bank:r01.b2"}
    served["/v1/cluster"]["warnings"].append(warning | {"text": text, "since_seconds": None})
    pages = pages_of(served)

    assert '<a class="place" href="?rack=r01#bounds"><b>bank:r01.b2</b>' in await pages.html()
    assert text[1:] in visible_text(await pages.html("rack=r01"))


async def test_circuit_and_rack_keep_their_rows_while_no_node_gives_their_record():
    served = served_with(domain("bank:r01.b2", None, 2390))
    served["/v1/racks/r01/history"] = {"highest": [], "nodes": [], "unreachable": {"n2": "down"}}

    markup = await pages_of(served).html("rack=r01")

    assert figures(markup)["rack:r01 highest budget"] == "-"
    assert figures(markup)["bank:r01.b2 highest budget"] == "-"
    assert visible_text(markup).count("UnknownNo record from n2") == 2


@pytest.mark.parametrize(
    ("grade", "text"), [("A", "Only the budget of row:a bounds"), ("C", "No enforced budget")]
)
async def test_rack_without_a_budget_names_the_row_that_bounds_it(grade, text):
    pages = pages_of(served_with(domain("row:a", 5660, 10_000, grade=grade)))

    for query in ("", "rack=r01"):
        assert text in visible_text(await pages.html(query))


async def test_closest_circuit_comes_first_and_is_on_the_overview():
    phases = domain("phase:r01.l1", 400, 2000), domain("phase:r01.l2", 1900, 2000, is_binding=True)
    pages = pages_of(served_with(*phases, budget_watts=6000, draw_watts=3060))

    overview, rack = [figures(await pages.html(query)) for query in ("", "rack=r01")]

    assert overview["r01 closest circuit"].endswith("l2, is at 95% and holds nodes back.")
    assert overview["phase:r01.l2 draw"] == "1.90 kW of 2.00 kW (95%)"
    assert [name for name in rack if "phase" in name] == ["phase:r01.l2 draw", "phase:r01.l1 draw"]


@pytest.mark.parametrize(
    ("highest_watts", "expected"),
    [(2320, "may be at up to 97%"), (None, "is at 20% or more")],
)
async def test_circuit_with_a_silent_node_is_ranked_by_the_most_that_it_may_draw(
    highest_watts, expected
):
    silent = domain(
        "phase:r01.l1", 480, 2390, is_draw_complete=False, highest_draw_watts=highest_watts
    )
    pages = pages_of(served_with(domain("bank:r01.b1", 1240, 2390), silent))

    closest = figures(await pages.html())["r01 closest circuit"]

    assert closest.startswith(f"The closest circuit, phase:r01.l1, {expected}")


async def test_slowest_job_is_blamed_on_the_limit_of_its_bank():
    bank = domain("bank:r01.b1", 1500, 2390, limit_watts=1590, is_binding=True)
    pages = pages_of(served_with(bank, limited_by="rack"))

    assert "capped by a temporary limit on bank:r01.b1" in visible_text(await pages.html())
