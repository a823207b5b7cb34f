"""Real agents under a real Slurm, with the training model behind the stand-in NVML library."""

import time

from esnode.drivers.simulated.demand_traces import write_demand_trace
from simulations.replay import demand_score
from simulations.replay.training.case import GPUS
from simulations.replay.training.plant import STEP_SECONDS, Plant
from simulations.replay.training.rack import layout_of
from tests.support.harness.control.scheduler_agents import wait_for_job
from tests.support.harness.power.nvml_racks import IDLE_WATTS, NvmlRack
from tests.support.harness.power.power_racks import boottime_seconds

SLURM_NODES = ("s1", "s2", "s3", "s4")
SLOW_FSYNC_SECONDS = 1.2


class SlurmTrainingRack(NvmlRack):
    """Agent nN runs on Slurm's node sN. The training model runs in real time after `start_job`."""

    def __init__(self, slurm, folder, stack, case):
        self._slurm, self._case, self._plant = slurm, case, None
        self.limits = []
        """The GPUs' limits at each step of the training model."""
        file = folder / "layout.csv"
        write_demand_trace(file, layout_of(case, 2), [[IDLE_WATTS] * len(case.draw_ratios)] * 2)
        super().__init__(folder, stack, file)
        self._flags += ("--scheduler=slurm", "--scheduler-interval=2s")

    def start(self, name, **more):
        slurm = {"SLURM_CONF": str(self._slurm.config), "ESNODE_SLURM_NODE_NAME": f"s{name[-1]}"}
        return super().start(name, **slurm, **more)

    def start_job(self):
        """Submit one job on all GPUs, and slow down the first node's disk."""
        job = self._slurm.submit(f"--nodes={len(self.names)}", f"--gres=gpu:{GPUS}")
        for agent in self.agents.values():
            wait_for_job(agent, job)
        self.machines[self.names[0]].disk.delay(SLOW_FSYNC_SECONDS)
        self._started_seconds, self._plant = boottime_seconds(), Plant(self._case)
        return job

    def _step(self, demand):
        if (plant := self._plant) is None:
            return super()._step(demand)
        machines = list(self.machines.values())
        limits = [watts for machine in machines for watts in machine.library.limits_watts()]
        while len(self.limits) * STEP_SECONDS < boottime_seconds() - self._started_seconds:
            plant.step(limits)
            self.limits.append(limits)
        for node, machine in enumerate(machines):
            gpus = range(GPUS * node, GPUS * (node + 1))
            machine.library.change(
                {f"gpu.{gpu % GPUS}.clock.1": plant.read_megahertz(gpu) for gpu in gpus}
            )
            readings = [plant.readings[gpu] for gpu in gpus]
            machine.step([1000 if one.is_throttled else one.watts for one in readings])
        return None

    def wait_for_steps(self, count):
        while len(self.limits) < count:
            time.sleep(1)

    def speeds_percent(self, rows):
        """Return the job's speed in percent of uncapped: under these GPU limits, and under fixed,
        equal ones.
        """
        static = demand_score.static_limits(layout_of(self._case, len(rows)), self.budget_watts)
        uncapped, *capped = (
            sum(Plant(self._case, warm_up_steps=0).play(limits).progress_seconds().values())
            for limits in ([[700] * len(rows[0])] * len(rows), rows, static)
        )
        return [100 * done / uncapped for done in capped]

    @property
    def allowed_limits_watts(self):
        return demand_score.pool_watts(self.trace, self.budget_watts)
