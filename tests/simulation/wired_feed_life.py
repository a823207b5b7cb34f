"""Measures the speed that a rack with PDU banks gains by using its second power feed.

The command is `python -m tests.simulation.wired_feed_life NODES GPUS AMPERES`. The last line of its
output is the result.

It runs the real agents and commands on a virtual clock. Run this module in its own process, because
it permanently replaces the clock, threads and network.
"""

from statistics import fmean

from cluster.base.structs import replace
from esnode.drivers.simulated.physics import operate
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT
from simulations.life.hardware import MODEL
from tests.simulation.entry_point import run_and_exit
from tests.simulation.single_failure_life import BusyRack, site_lines

_SETTLE_SECONDS = 45
_MEASURED_SECONDS = 60


def mean_speed(rack, names=None):
    """Return the GPUs' mean speed.

    It is computed with the forecast's power-to-speed curve, so that only the limits can differ from
    the forecast.
    """
    servers = [rack.life.servers[name] for name in names or rack.life.servers]
    speeds = []
    for _ in range(_MEASURED_SECONDS):
        rack.wait(1)
        for gpu in (gpu for server in servers for gpu in server.hardware.gpus):
            uncapped = replace(gpu, limit_in_force_watts=MODEL.limit_max_watts)
            demand_watts = operate(uncapped, 25.0).draw_watts
            speeds.append(interpolate(DEFAULT, min(1.0, gpu.limit_in_force_watts / demand_watts)))
    return fmean(speeds)


def measure(folder, count, gpus, amperes):
    """Return the measured and the predicted speed for each way of using the second feed."""
    rack = BusyRack(folder, "a-and-b", count, amperes // count, victim_gpus=gpus, gpus=gpus)
    measured = {"ordinary": mean_speed(rack)}
    forms = rack.run("n1", "power capacity r01 --second-feed --json").document["second_feed"]
    for form in forms[1:]:
        peak = form["peak_watts"] or '"none"'
        rack.write(
            *site_lines("a-and-b", f"n[1-{count}]", amperes),
            'feeds = ["pdu-a", "pdu-b"]',
            f"budget = {form['budget_watts']}",
            f"peak = {peak}",
        )
        rack.apply()
        rack.wait(_SETTLE_SECONDS)
        measured[form["form"]] = mean_speed(rack)
    return {
        form["form"]: {
            "measured": measured[form["form"]],
            "predicted": form["speed_ratio"],
            "predicted_nodes": form["nodes"],
        }
        for form in forms
    }


if __name__ == "__main__":
    run_and_exit(lambda folder, *counts: measure(folder, *map(int, counts)), prints_result=True)
