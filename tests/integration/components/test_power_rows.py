"""Two racks share one power budget for their row. The nodes use real networking on loopback."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from cluster.base.structs import replace
from cluster.power.units import PowerDomainId
from esnode.model.documents.power import DomainStatus
from esnode.power.node.view import power_status_of, throttle_watts_of
from esnode.power.report.status_rack import describe_domain
from tests.support.harness.cluster.hosts import sees, until
from tests.support.harness.power.component_racks import Node, Rack

ROW = PowerDomainId("row:a")
WAIT_SECONDS = 90


@asynccontextmanager
async def running_row(folder: Path) -> AsyncIterator[list[Node]]:
    """Run two nodes in each of two racks, under a row budget of 1,600 W."""
    rack = Rack(folder)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(rack.first.running())]
        host = rack.first.host
        assert host is not None
        for name, place in (("gpu-02", "r01"), ("gpu-03", "r02"), ("gpu-04", "r02")):
            node = Node(name, rack.cluster.enrol(name, rack=place, seeds=(host.address,)))
            nodes.append(await stack.enter_async_context(node.running()))
        await until(lambda: list(sees(host).values()) == ["alive"] * 3, seconds=WAIT_SECONDS)
        rack.sign(replace(rack.genesis(400, *nodes), domain_id=ROW))
        await until(lambda: all(node.state == "enforcing" for node in nodes), seconds=WAIT_SECONDS)
        yield nodes


def row_status(node: Node) -> DomainStatus:
    assert node.controller is not None
    return describe_domain(power_status_of(node.controller), ROW)


async def test_row_above_its_budget_throttles_every_rack(tmp_path: Path) -> None:
    async with running_row(tmp_path) as nodes:
        for node in nodes:
            node.demand_watts, node.drawn_watts = 650.0, 360.0  # 1,800 W at the inlets

        await until(
            lambda: all(node.controller and throttle_watts_of(node.controller) for node in nodes),
            seconds=WAIT_SECONDS,
        )

        await until(
            lambda: any("row:a: emergency power throttle" in line for line in nodes[-1].notices)
        )


async def test_healthy_row_shows_every_node_and_its_whole_draw(tmp_path: Path) -> None:
    def is_whole(node: Node) -> bool:
        row = row_status(node)
        slots = {slot["node"]: slot["state"] for slot in row["slots"]}
        is_listed = slots == {one.name: "enforcing" for one in nodes}
        return is_listed and row["grade"] == "A" and row["draw_known_count"] == len(nodes)

    async with running_row(tmp_path) as nodes:
        await until(lambda: all(map(is_whole, nodes)), seconds=WAIT_SECONDS)

        assert row_status(nodes[0])["racks"] == ["r01", "r02"]
        await until(
            lambda: all(650 <= (row_status(node)["draw_watts"] or 0) <= 760 for node in nodes),
            seconds=WAIT_SECONDS,
        )
