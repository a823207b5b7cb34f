"""The usage report of real agents, across a migration, a crash and a dead node."""

import json
import signal
import sqlite3
from contextlib import ExitStack, closing

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES


def stored_joules(file):
    """Return the total energy in the usage database's rows, and the sum of the GPUs' energy
    counters when those rows were written.
    """
    with closing(sqlite3.connect(file)) as db:
        rows, position = db.execute(
            "SELECT TOTAL(joules), (SELECT data FROM position) FROM usage"
        ).fetchone()
    return rows, sum(mark["joules"] for mark in json.loads(position)["marks"].values())


@pytest.mark.slow
def test_migrated_job_has_one_row_and_a_slowdown_after_a_crash(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--energy-price-per-kilowatt-hour=0.2",))
        rack.form()
        rack.create_budget(shared_ratio=0.05)
        job = rack.submit(ONE, f"placement: {{nodes: [{ONE}, {TWO}]}}\n")
        source = rack.wait_for(job, ONE, TWO)
        destination = ONE if source == TWO else TWO

        def row():
            rows = rack.agents[THREE].get(f"/v1/report?job={job}").json()["rows"]
            return rows[0] if rows else {"nodes": [], "capped_gpu_hours": 0}

        wait_until(lambda: row()["capped_gpu_hours"], seconds=60, why="capped time")
        rack.run("migrate", "counter", "--to", destination, on=source)
        wait_until(lambda: row()["nodes"] == [ONE, TWO], seconds=60, why="usage on both nodes")
        file = rack.state_dir(destination) / "usage.sqlite3"
        wait_until(
            lambda: file.exists() and job.encode() in file.read_bytes(), seconds=90, why="a write"
        )
        rack.agents[destination].end(signal.SIGKILL)
        rows_before, counters_before = stored_joules(file)
        before = rack.run("report", on=THREE, code=1, with_stderr=True)
        assert f"{destination} did not answer" in before
        rack.start(destination)
        wait_until(
            lambda: (
                row()["nodes"] == [ONE, TWO]
                and row()["present_slowdown_ratio"]
                and not rack.agents[THREE].get("/v1/report").json()["unreachable"]
            ),
            seconds=60,
            why="the restarted node reports the job",
        )

        report = json.loads(rack.run("report", "--json", on=THREE))
        (found,) = (one for one in report["rows"] if one["kind"] == "esnode")
        assert found["cost"] == pytest.approx(0.2 * found["energy_kilowatt_hours"], rel=0.01)
        assert found["carbon_kilograms"] is None
        assert found["gained_ratio"] is not None
        assert "slower over its whole run" in " ".join(rack.run("why", "counter", on=THREE).split())
        rack.agents[destination].end()
        rows, counters = stored_joules(file)
        assert rows - rows_before == pytest.approx(counters - counters_before, rel=0.01)
