"""esnode prints how much speed a calibration or a peak would gain.

This checks that against the real gain.

The simulated servers do not follow the straight line that the prediction assumes: their non-GPU
draw is constant, or grows with the cube of the fans' speed. Real agents record a load on a virtual
clock, and two commands print their advice, first without a budget and then under it. The run then
follows each piece of advice.

Run `python -m tests.simulation.calibration_gain_life MODEL LOAD` in its own process, because it
permanently replaces the clock, threads and network. The last line is the result.
"""

import re
import sys
from itertools import cycle, islice
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.simulated.machine import Created
from esnode.drivers.simulated.parts import PARTS, SUPPLY_EFFICIENCY_RATIO
from esnode.drivers.simulated.physics import operate
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT
from esnode.power.forecast.assumptions import IDLE_RATIO
from esnode.power.forecast.calibration import MARGIN_RATIO
from esnode.power.measure.uncapped_bound import EFFICIENCY
from simulations.life.cluster import Cluster
from simulations.life.sandbox import patch
from tests.simulation.entry_point import run_and_exit
from tests.simulation.operator_life import BusySite
from tests.simulation.row_life import SEED

SERVERS = {key: part for key, part in PARTS.items() if not part.is_workstation_card}
"""The server models to test.

Workstations are left out: they have no power meter, so esnode predicts no gain from calibrating
them.
"""
LOADS = {"steady": (0.8,), "full": (1.0,), "varied": (0.9, 0.9, 0.3, 0.7)}
"""The GPUs' load in each phase. The second node is one phase ahead of the first."""
NAMES = ("n1", "n2")
_PHASE_SECONDS = 30
_RECORD_PHASES = 12
_SCORED_PHASES = 4
_PEAK_CYCLES = 3
"""Under a peak, a varied load is scored over this many of its cycles.

One cycle's speed depends on when the load steps between two ticks of the feedback. On H100 servers,
consecutive cycles gained 2.6, 4.5 and 5.9 points, and then repeated that pattern.
"""
_LIMIT_RATIO = 0.6
"""Under the budget without a peak, each GPU gets about this fraction of its maximum power limit."""
_GAIN = re.compile(
    r"- (?:Calibrate|Allow a peak.*?--peak (?P<peak>\d+)W).*? gain "
    r"(?:(?P<wording>at most|about) (-?\d+)|(-?\d+) to (\d+)) points? of speed"
    r"(?: \((-?\d+) to (\d+)\))?"
)


class ModelRack(BusySite):
    """Two uncalibrated servers of one model, which record their history."""

    def __init__(self, model, load):
        self.part = SERVERS[model]
        self.gpus_count = 4 if self.part.module_watts else 8
        self.phases = LOADS[load]
        self.rest_watts = None
        self.bounds, self._observing = {}, ()
        self.life = Cluster(SEED, Path.cwd(), lambda line: print(line, file=sys.__stdout__))
        self.life.on_join = self._watch
        self.life._sensors = "realistic"
        self.spec = f"{model}x{self.gpus_count}"
        patch(
            "simulations.life.hardware:Created",
            lambda **fields: Created(**fields | {"spec": self.spec}),
        )
        for name in NAMES:
            self.life.add(name, "r01")

    def _watch(self, server):
        super()._watch(server)
        server.hardware.spec = self.spec
        settings = server.settings() | {
            "enable_local_tsdb": "true",
            "local_tsdb_path": str(server.folder / "tsdb"),
        }
        del settings["power_rest_watts"]
        server.settings = lambda: (
            settings | ({"power_rest_watts": str(self.rest_watts)} if self.rest_watts else {})
        )

    def play(self, phases_count):
        """Run the load, and return its speed in percent of uncapped.

        The speed is computed from the GPUs' limits, with the same curve that the prediction uses.
        """
        done = possible = 0.0
        for phase in range(phases_count):
            for ahead, name in enumerate(NAMES):
                self.load(next(islice(cycle(self.phases), phase + ahead, None)), name)
            for _ in range(_PHASE_SECONDS // 2):
                self.wait(2)
                servers = self.life.servers.values()
                for gpu in (gpu for server in servers for gpu in server.hardware.gpus):
                    uncapped = replace(gpu, limit_in_force_watts=self.part.limit_max_watts)
                    demand_watts = operate(uncapped, 25.0).draw_watts
                    work = max(0.0, demand_watts - IDLE_RATIO * self.part.limit_max_watts)
                    served = min(1.0, gpu.limit_in_force_watts / demand_watts)
                    done += work * interpolate(DEFAULT, served)
                    possible += work
        return 100 * done / possible

    def settled_speed(self, cycles_count=1):
        self.play(_SCORED_PHASES)
        return self.play(max(_SCORED_PHASES, cycles_count * len(self.phases)))

    def strict_budget_watts(self):
        caps = [self.run(name, "power status --json").document["cap"] for name in NAMES]
        unused_watts = (1 - _LIMIT_RATIO) * self.part.limit_max_watts * self.gpus_count
        return round(
            sum(
                (cap.get("highest_without_modules_watts") or cap["highest_watts"]) - unused_watts
                for cap in caps
            )
        )

    def printed_gains(self, budget_watts):
        """Return the gain in speed that each command predicts for a calibration and for a peak.

        Each item has the command's wording, its figure and its range.
        """
        outputs = {
            "capacity": self.run("n1", f"power capacity r01 --budget {budget_watts}W --wide"),
            "preview": self.keyed("n1", f"power budget set r01 {budget_watts + 1}W --dry-run"),
        }
        return [
            {
                "command": command,
                "peak_ratio": found["peak"] and round(int(found["peak"]) / budget_watts, 2),
                "wording": found["wording"] or "range",
                "figures": [int(figure) for figure in found.groups()[2:] if figure],
            }
            for command, outcome in outputs.items()
            for found in _GAIN.finditer(" ".join(outcome.output.split()))
        ]

    def calibrate(self):
        """Configure the non-GPU draw that a calibration at full load would measure."""
        gpu_watts = self.gpus_count * self.part.limit_max_watts
        other_watts = self.gpus_count * self.part.chassis_share_watts
        inlet_watts = (gpu_watts + other_watts) / SUPPLY_EFFICIENCY_RATIO
        rest_watts = inlet_watts / EFFICIENCY.wall_watts(1) - gpu_watts
        self.rest_watts = round((1 + MARGIN_RATIO) * rest_watts)
        for name in NAMES:
            self.restart_as(name, "")


def measure(model, load):
    """Return the gains that esnode predicts for a calibration and for a peak, and the real gains.

    All are in percentage points of speed.
    """
    rack = ModelRack(model, load)
    rack.play(_RECORD_PHASES)
    budget_watts = rack.strict_budget_watts()
    printed = [gain | {"record": "uncapped"} for gain in rack.printed_gains(budget_watts)]
    rack.sign("n1", f"power budget set r01 {budget_watts}W")
    rack.play(_SCORED_PHASES)
    strict = rack.settled_speed()
    printed += [gain | {"record": "capped"} for gain in rack.printed_gains(budget_watts)]
    real_points = {}
    for ratio in sorted({gain["peak_ratio"] for gain in printed} - {None}):
        peak_watts = round(ratio * budget_watts)
        rack.sign("n1", f"power budget set r01 {budget_watts}W --peak {peak_watts}W")
        real_points[ratio] = rack.settled_speed(_PEAK_CYCLES) - strict
    rack.sign("n1", f"power budget set r01 {budget_watts}W")
    rack.calibrate()
    real_points[None] = rack.settled_speed() - strict
    return [gain | {"real_points": real_points[gain["peak_ratio"]]} for gain in printed]


if __name__ == "__main__":
    run_and_exit(lambda _folder, *arguments: measure(*arguments), prints_result=True)
