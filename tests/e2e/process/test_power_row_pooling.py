"""Six real agents in three racks share one budget for their row, which also has a peak.

A rack that trains uses the watts that idle servers in another rack leave.
"""

from contextlib import ExitStack
from statistics import fmean

import pytest

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn, write_demand_trace
from simulations.power.site_operator import Domain, rack_domain
from simulations.replay import demand_score, site
from simulations.replay.site_file import SiteLayout
from tests.benchmarks.pausing_jobs import serve_recorded_metrics
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.nvml_racks import NvmlRack

RACKS = {"r01": ["n1", "n2"], "r02": ["n3", "n4"], "r03": ["n5", "n6"]}
SERVERS, TRAINING = RACKS["r01"], RACKS["r02"]
ROW_WATTS, RACK_WATTS = 36_000, 15_000
SITE_FILE = f"""
[domains.row-a]
budget = {ROW_WATTS}
peak = {ROW_WATTS * 5 // 4}
contains = ["r01", "r02", "r03"]
""" + "".join(
    f"[racks.{rack}]\nbudget = {RACK_WATTS}\npeak = {RACK_WATTS * 5 // 4}\n" for rack in RACKS
)
WAKE_SECONDS, SECONDS, ROWS_PER_SECOND = 80, 150, 2


def write_trace(file):
    names = [name for nodes in RACKS.values() for name in nodes]
    columns = tuple(TraceColumn(name, gpu, name) for name in names for gpu in range(8))
    times = tuple(row / ROWS_PER_SECOND for row in range(ROWS_PER_SECOND * SECONDS))
    rows = [
        [120 if column.node in SERVERS and at < WAKE_SECONDS else 690 for column in columns]
        for at in times
    ]
    write_demand_trace(file, DemandTrace(columns=columns, seconds=times, rows=()), rows)


@pytest.mark.slow
def test_training_uses_the_energy_of_another_racks_idle_servers(tmp_path):
    write_trace(tmp_path / "demand.csv")
    (tmp_path / "site.toml").write_text(SITE_FILE)
    with ExitStack() as stack:
        row = NvmlRack(tmp_path, stack, tmp_path / "demand.csv")
        for name in SERVERS:
            row.machines[name].environment |= serve_recorded_metrics(stack)
        row.form({name: rack for rack, nodes in RACKS.items() for name in nodes})
        row.run("power", "site", "apply", str(tmp_path / "site.toml"), "--yes")
        wait_until(
            lambda: all(row.power(name)["gate"]["is_open"] for name in row.names),
            seconds=120,
            why="the budgets are enforced",
        )

        limits = row.play().limits

    trace = row.trace
    domains = {rack: rack_domain(rack, RACK_WATTS, RACK_WATTS * 5 // 4) for rack in RACKS}
    domains["row"] = Domain("row:a", tuple(RACKS), ROW_WATTS, ROW_WATTS * 5 // 4)
    for name, domain in domains.items():
        ratios = site.domain_ratios(trace, limits, SiteLayout(domains, RACKS), domain)
        print(name, "highest caps and minute:", ratios)
        assert max(ratios) <= 1, name
    idle = limits[ROWS_PER_SECOND * (WAKE_SECONDS - 20) : ROWS_PER_SECOND * WAKE_SECONDS]
    columns = [column for name in TRAINING for column in trace.nodes[name]]
    training_watts = fmean(min(limit[column] for column in columns) for limit in idle)
    # A fully busy rack at its equal part does no better than tuned caps.
    (tuned_watts, *_) = next(iter(demand_score.tuned_static_limits(trace, ROW_WATTS)))
    print(f"training: {training_watts:.0f} W, with fixed racks {tuned_watts:.0f} W")
    assert training_watts > tuned_watts + 10
