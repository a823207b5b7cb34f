"""Wherever a power draw is an estimate and not a measurement, every command marks it as such."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from esnode.cli.cluster.screen import domain_tree
from esnode.cli.power.screen import render
from esnode.federation.status.domains import domain_summary
from esnode.power.budgets.explanation import explain
from esnode.views.console.screens.common import node_draw
from esnode.views.console.screens.draw import with_current_draw
from esnode.views.console.screens.site import COLUMNS
from esnode.views.text.power.site_tree import cells
from esnode.views.text.tables.table import TableStyle, lay_out
from tests.support.builders.rack_documents import KNOWN, A, document, peer


def estimated(source):
    report = peer("gpu-01", is_draw_estimated=True, feedback_source=source)
    reports = {**KNOWN.peer_reports, A: report}
    return document(
        replace(KNOWN, draw_source=source, is_draw_estimated=True, peer_reports=reports)
    )


@pytest.mark.parametrize("source", ["rack_meter", "psu"])
def test_estimated_draw_of_a_node_is_marked(source):
    power = estimated(source)

    screen = render(power, TableStyle())

    assert "draws ~2.50 kW" in screen
    assert re.search(r"u01 +gpu-01 +~\d", screen)
    assert re.search(r"u02 +gpu-02 +\d", screen)
    assert "draws ~2,500 W" in " ".join(explain(power, "gpu-01"))


def test_console_marks_the_draw_that_it_shows_in_place_of_the_meter():
    status = {"node_power_watts": 3000, "node_power": {"estimated": False}}
    view = SimpleNamespace(status=status, of_node=str, get=lambda _: estimated("unconfirmed"))

    assert node_draw(with_current_draw(view)).startswith("~2")


def test_estimated_total_of_a_domain_is_marked():
    (domain,) = estimated("psu")["currencies"]
    row = domain_summary(domain, {}) | {"depth": 0, "name": "r01", "note": ""}

    assert row["is_draw_complete"]
    assert cells(row)[1].startswith("~")
    assert "~" in domain_tree([row], TableStyle())
    assert "~" in lay_out([row], COLUMNS, TableStyle()).text
