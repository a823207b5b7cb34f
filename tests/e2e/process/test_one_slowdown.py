"""Under a steady load, all commands report the same slowdown for a rack's jobs.

That holds in shadow mode, and once the budget is enforced.
"""

import json
import re
from contextlib import ExitStack
from statistics import fmean

import pytest

from esnode.drivers.simulated import SimulatedGpus
from tests.support.harness.agent.agents import eventually, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO, _ = NAMES
LOADS = {ONE: "mixed", TWO: "compute"}
"""Each node's workload type. The node runs one job of that name on both of its GPUs."""
BUDGET = "3200W"
SITE_WATTS = 500


class Rack(PowerRack):
    control = "observe"

    def flags_of(self, name):
        return (*super().flags_of(name), f"--power-control={self.control}")

    def document(self, *words, code=0):
        return json.loads(self.run(*words, "--json", code=code))

    def gpus(self):
        return [gpu for name in LOADS for gpu in self.power(name)["devices"]]

    def previewed(self):
        text = self.run("power", "budget", "set", "r01", BUDGET, "--dry-run", "--wide")
        return int(re.search(r"Expected slowdown at the present load: (\d+)%", text)[1])

    def job_slowdowns(self):
        """Return each job's slowdown in percent, as each of the commands that show
        it reports it.
        """
        listed = {job["name"]: job for job in self.document("jobs")["jobs"]}
        reported = {row["name"]: row for row in self.document("report")["rows"]}
        page = self.agents[ONE].get("/?view=jobs", Accept="text/html").text
        return {
            load: {
                "jobs": 100 * (1 - listed[load]["speed_ratio"]),
                "report": 100 * reported[load]["present_slowdown_ratio"],
                "why": int(re.search(r"(\d+)% slower\s+now", self.run("why", load))[1]),
                "web": int(re.search(rf"(?s)>{load}<.*?(\d+)% slower", page)[1]),
            }
            for load in LOADS.values()
        }


def assert_within_a_point(figures):
    """Assert that these slowdowns agree within one percentage point.

    Exact and rounded figures are compared separately.
    """
    exact = [value for value in figures.values() if abs(value - round(value)) > 1e-6]
    for values in (exact, [round(value) for value in figures.values()]):
        assert max(values, default=0) - min(values, default=0) <= 1, figures


def assert_agreement(rack_slowdowns, job_slowdowns):
    """Assert that all commands report the same slowdowns.

    Both jobs demand the same power, so the rack's slowdown is their mean.
    """
    for views in job_slowdowns.values():
        assert max(views.values()) - min(views.values()) <= 1.001, job_slowdowns
    mean = fmean(views["report"] for views in job_slowdowns.values())
    assert_within_a_point(rack_slowdowns | {"jobs": mean})
    assert job_slowdowns["compute"]["jobs"] - 10 > job_slowdowns["mixed"]["jobs"] > 5


def start_jobs_under_the_sites_limits(rack):
    """Start the jobs.

    Once the agents have seen each job's uncapped draw, set fixed GPU limits as an administrator
    would.
    """
    for name, load in LOADS.items():
        spec = rack.folder / f"{load}.yaml"
        spec.write_text(
            f"name: {load}\ncommand: [sleep, '900']\ndevices: {{gpu: 2}}\nload: {load}\n"
            f"placement: {{nodes: [{name}]}}\n"
        )
        rack.run("job", "submit", str(spec), on=name)
    wait_until(
        lambda: all((gpu["uncapped_draw_watts"] or 0) > 670 for gpu in rack.gpus()),
        seconds=120,
        why="the agents know the uncapped draws",
    )
    for name in LOADS:
        driver = SimulatedGpus(rack.machine_path(name), "h100x2")
        for gpu in driver.discover().gpus:
            driver.set_power_limit(gpu, SITE_WATTS)


@pytest.mark.slow
@forked_commands()
def test_all_views_agree_on_a_steady_racks_slowdown(tmp_path):
    def shadow_views_agree():
        (domain,) = rack.document("power", "status", code=1)["currencies"]
        status = domain["prediction"]
        (period,) = rack.document("report")["predictions"]
        assert status["site_limits"]
        assert period["site_limits"]
        kept = '{site_limits="kept"}'
        metric = "esnode_rack_power_predicted_slowdown_ratio"
        metrics = {name: rack.agents[name].samples(metric) for name in LOADS}
        predicted = {
            "preview": rack.previewed(),
            "power status": 100 * status["total_slowdown_ratio"],
            "report's prediction": 100 * period["total_slowdown_ratio"],
            **{f"metric of {name}": 100 * metrics[name].get(kept, 0) for name in LOADS},
        }
        assert_within_a_point(predicted)
        assert_agreement(
            {"power status": 100 * status["site_limits"]["present_slowdown_ratio"]},
            rack.job_slowdowns(),
        )
        forecasts["predicted metric"] = predicted[f"metric of {ONE}"]

    def work_seconds(node):
        text = rack.agents[node].get("/metrics").text  # one scrape, so that both are of one moment
        patterns = (
            rf"(?m)^esnode_work_{kind}_seconds_total (\S+)" for kind in ("uncapped", "done")
        )
        return [float(re.search(pattern, text)[1]) for pattern in patterns]

    def counted_slowdown(node, wanted_before, done_before):
        wait_until(
            lambda: work_seconds(node)[0] > wanted_before + 10, seconds=60, why="5 s of work"
        )
        wanted, done = work_seconds(node)
        return 100 * (1 - (done - done_before) / (wanted - wanted_before))

    def enforced_views_agree():
        before = {node: work_seconds(node) for node in LOADS}
        previewed, jobs = rack.previewed(), rack.job_slowdowns()
        # In a sum of both nodes' counters, one node can have six readings to the other's five.
        metric = fmean(counted_slowdown(node, *before[node]) for node in LOADS)
        assert_agreement({**forecasts, "enforced preview": previewed, "metric": metric}, jobs)

    forecasts = {}
    with ExitStack() as stack:
        rack = Rack(tmp_path, stack, (ONE, TWO), ("--scrape-interval=1s",), is_apart=True)
        for name in LOADS:
            stack.callback(end_all, rack.state_dir(name))
        rack.form()
        start_jobs_under_the_sites_limits(rack)
        rack.run("power", "budget", "set", "r01", BUDGET, "--yes")
        eventually(shadow_views_agree, seconds=90)

        rack.control = "enforce"
        for name in LOADS:
            rack.agents[name].end()
            rack.start(name)
        wait_until(
            lambda: (
                {rack.grade(name) for name in LOADS} <= {"A", "B"}
                and all(400 < (gpu["draw_watts"] or 0) < SITE_WATTS - 20 for gpu in rack.gpus())
            ),
            seconds=90,
            why="the budget holds the GPUs",
        )
        eventually(enforced_views_agree, seconds=90)
