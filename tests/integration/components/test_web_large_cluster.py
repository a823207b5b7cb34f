"""The web view's pages, from the status document of a cluster that is too large to ask at once."""

import re

import pytest

from cluster.base.ids import RackId
from cluster.base.members import MemberState
from esnode.federation.status.document import ReportedNodeState
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import LISTS, QUERIES, documents, pages_of

NODE_COUNT = 80
FAILED = 75


@pytest.fixture
def pages():
    numbers = range(2, NODE_COUNT + 1)
    members = [
        member(
            number,
            MemberState.FAILED if number == FAILED else MemberState.ALIVE,
            RackId(f"r{(number + 9) // 10:02}"),
        )
        for number in numbers
    ]
    reported = dict.fromkeys(numbers, ReportedNodeState(state=STATE, age_seconds=0.5))
    cluster = describe_cluster(known(*members, reported=reported))
    return pages_of(documents() | {"/v1/cluster": cluster})


@pytest.mark.parametrize("query", [*QUERIES, *LISTS, "rack=r08", "view=gpus&rack=r08"])
async def test_no_page_asks_every_node_for_its_jobs_gpus_or_events(pages, query):
    response = await pages.get("job=7&rack=r01" if query == "job=7" else query)

    listings = [path for path in pages.requested if re.match("/v1/cluster/(jobs|gpus|time)", path)]
    assert response.status_code == 200
    assert all("rack=r0" in path for path in listings)


async def test_overview_maps_every_node_and_marks_the_failed_one(pages):
    markup = await pages.html()

    cells = re.findall(r'<a class="([^"]*)" href="\?node=(n\d+)" title', markup)
    assert len(cells) == NODE_COUNT
    assert [node for style, node in cells if "fault" in style] == [f"n{FAILED}"]
    assert "79 of 80 nodes are up" in visible_text(markup)
    assert (figures(markup)["r01 draw"], figures(markup)["r08 draw"]) == (
        "8.00 kW",
        "at least 7.20 kW",
    )


@pytest.mark.parametrize("query", ["view=jobs", "view=gpus", "view=events"])
async def test_list_of_the_whole_cluster_says_why_it_is_empty(pages, query):
    assert "too large" in visible_text(await pages.html(query))
