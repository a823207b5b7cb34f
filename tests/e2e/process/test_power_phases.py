"""Six real agents keep each of three phases within its breaker's rating.

Their only configuration is one site file and their PDU's address.
"""

import shutil
import signal
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

import pytest

from esnode.cli.demo.budget_checker import BudgetChecker
from esnode.drivers.simulated.demand_traces import (
    DemandTrace,
    TraceColumn,
    read_demand_trace,
    write_demand_trace,
)
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import PhysicalTruth
from tests.support.builders.demand_traces import demand_file
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.power.simulated_pdu import remove_node_meters, simulated_pdu
from tests.support.harness.power.trace_racks import TraceRack

SOURCES = {
    "n1": ("training-and-idle", "n1"),
    "n2": ("training-and-idle", "n2"),
    "n3": ("training-and-idle", "n3"),
    "n4": ("training-and-idle", "n4"),
    "n5": ("llm-and-training", "n1"),
    "n6": ("llm-and-training", "n3"),
}
"""The demand trace that each node plays.

Both nodes on phase L1 train, and those on L2 leave most of their watts unused.
"""
SITE_FILE = """\
[racks.r01]
breaker = { amps = 63, volts = 400, phases = 3 }
budget = "33 kW"
phases = { L1 = "n[1-2]", L2 = "n[3-4]", L3 = "n[5-6]" }
"""
BOUNDS = {
    ("n1", "n2"): (11_639, 14_549),
    ("n3", "n4"): (11_639, 14_549),
    ("n5", "n6"): (11_639, 14_549),
    tuple(SOURCES): (33_000, 43_647),
}
"""The budget and the peak of each phase, and of the rack."""
BLANK = "n6"
ROWS_PER_SECOND = 2
BEFORE_BOOT_SECONDS = 90


def write_trace(file: Path) -> None:
    columns, values = [], []
    for name, (source, node) in SOURCES.items():
        trace = read_demand_trace(demand_file(source))
        rows = trace.rows[:: round(1 / trace.step_seconds) // ROWS_PER_SECOND]
        for column in trace.nodes[node]:
            columns.append(TraceColumn(name, trace.columns[column].gpu, name))
            values.append([row[column] for row in rows])
    rows = tuple(zip(*values, strict=True))
    seconds = tuple(number / ROWS_PER_SECOND for number in range(len(rows)))
    write_demand_trace(file, DemandTrace(columns=tuple(columns), seconds=seconds, rows=rows), rows)


def check_limits(rack, since_seconds):
    for names, (_, peak_watts) in BOUNDS.items():
        paths = map(rack.machine_path, names)
        checker = BudgetChecker(paths, allowed_watts=peak_watts, since_seconds=since_seconds)
        result = checker.conclude()
        assert (result.violation_count, result.instants > 0) == (0, True), (names, result)


def true_draws(rack, name, start_seconds, end_seconds):
    store = Store(rack.machine_path(name))
    truth = PhysicalTruth(store.history(), host_boot_id=store.clocks.host_boot_id())
    seconds = range(round(end_seconds - start_seconds))
    return [truth.at(start_seconds + second).chassis_power_watts for second in seconds]


def gpu_limits(rack, name):
    return {gpu.limit_in_force_watts for gpu in Store(rack.machine_path(name)).read_now().gpus}


@pytest.mark.slow
def test_one_site_file_protects_every_phase_through_a_blank_boot(tmp_path):
    write_trace(tmp_path / "demand.csv")
    (tmp_path / "site.toml").write_text(SITE_FILE)
    with ExitStack() as stack:
        rack = TraceRack(tmp_path, stack, tmp_path / "demand.csv")
        pdu = stack.enter_context(simulated_pdu(map(rack.machine_path, rack.names)))
        (tmp_path / "pdu.toml").write_text(pdu.config_text)
        rack._flags += (f"--config={tmp_path / 'pdu.toml'}",)
        rack.form()
        remove_node_meters(rack)

        rack.run("power", "site", "apply", str(tmp_path / "site.toml"), "--yes")

        applied_seconds = boottime_seconds()
        rack.start_trace()
        wait_until(
            lambda: {rack.power(name)["cap"]["draw_source"] for name in SOURCES} == {"rack_meter"},
            seconds=120,
            why="every node estimates its draw from the PDU",
        )
        time.sleep(BEFORE_BOOT_SECONDS)
        check_limits(rack, applied_seconds)

        # A boot ends the node's work, and resets its GPUs' limits until the agent has set them.
        rack._players[rack.names.index(BLANK)].kill()
        rack.agents[BLANK].end(signal.SIGKILL)
        shutil.rmtree(rack.state_dir(BLANK))
        rack.run("simulated", "reboot", "--path", str(rack.machine_path(BLANK)))
        assert gpu_limits(rack, BLANK) == {700}
        rack.start(BLANK)
        wait_until(lambda: gpu_limits(rack, BLANK) == {200}, seconds=60, why="the node is held")
        assert not rack.power(BLANK)["gate"]["is_open"]
        held_seconds = boottime_seconds() + 2  # the checker counts a limit until it has settled
        rack.load(BLANK, 1.0)
        time.sleep(70)
        check_limits(rack, held_seconds)

        end_seconds = boottime_seconds()
        draws = {name: true_draws(rack, name, applied_seconds, end_seconds) for name in SOURCES}

    highest_minutes = {}
    for names, (budget_watts, peak_watts) in BOUNDS.items():
        totals = list(map(sum, zip(*(draws[name] for name in names), strict=True)))
        minutes = [fmean(totals[start : start + 60]) for start in range(len(totals) - 59)]
        print(names, f"highest {max(totals):.0f} W, highest minute {max(minutes):.0f} W")
        print("every 10 s:", [round(watts) for watts in totals[::10]])
        assert max(totals) <= peak_watts, names
        assert max(minutes) <= budget_watts, names
        highest_minutes[names] = max(minutes)
    # Without the PDU, the reserves hold the busy phase at 82% of its budget, as after the boot.
    assert highest_minutes["n1", "n2"] > 0.85 * BOUNDS["n1", "n2"][0]
