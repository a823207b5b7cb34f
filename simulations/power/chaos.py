"""Chaos run: random faults in a rack, followed by a recovery period."""

from dataclasses import field

from cluster.base.structs import dataclass
from simulations.power.defects import KINDS, STALL
from simulations.power.layout_changes import LayoutChanges
from simulations.power.machine import BASE_WATTS
from simulations.power.measure import stranded_ratio
from simulations.power.operator import FLOOR_WATTS
from simulations.power.site import Site

SECONDS = 200.0
CALM_SECONDS = 80.0
"""Final fault-free period, in which the rack should converge."""
STEP_CRASH_RATIO = 0.01
FAULT_EVERY_SECONDS = 6.0
CRASH = 0.45
REBOOT = 0.60
STICK = 0.65
"""Cumulative fault probabilities; the remainder are demand changes."""
REPLACED_RATIO = 0.6
_IDLE_SECONDS = 15.0
_SATURATED_SECONDS = 65.0
_REPLACEMENT_SECONDS = 40.0
_SAVING_SECONDS = 100.0
"""Long enough that the pool forgets the limit that it learned under load."""
_BURST_SECONDS = (4.0, 12.0)
_UPGRADE_SECONDS = (None, 50.0, 4.0)
"""For how long all agents stop during the last burst. Seeds take turns."""


@dataclass(slots=True)
class PowerChaos:
    """One chaos run on one rack."""

    site: Site
    is_heavy: bool = False
    """Whether three nodes die shortly one after another and each is replaced."""
    stranded_ratios: list[float] = field(default_factory=list)

    def play(self) -> None:
        """Run the fault phase, then the recovery phase."""
        site = self.site
        chance = self.site.chance
        end = SECONDS - CALM_SECONDS
        site.until_seconds = end
        self.plan_faults(end)
        for _ in range(chance.randint(1, 3)):
            site.world.at(chance.uniform(5, end - 40), site.partition)
        for _ in range(3):
            site.world.at(chance.uniform(10, end), site.shift)
        budget = site.dynamic_watts
        for low, high in ((0.6, 0.9), (0.9, 1.1)):
            site.world.at(
                chance.uniform(20, end), site.set_budget, budget * chance.uniform(low, high)
            )
        self._plan_deaths(end)
        self._plan_defects(end)
        site.world.at(chance.uniform(10, end * 0.5), site.join)
        LayoutChanges(site, end + CALM_SECONDS / 2).schedule()
        site.world.at(1.0, self._sample, end)
        if site.minutes is not None:
            for _ in range(len(site.machines)):
                site.world.at(chance.uniform(5, end), self._toggle_meter)
        site.run_until(SECONDS)
        if site.minutes is not None:
            self._saturate()
            self._saturate_after_replacements()
            self._burst(_UPGRADE_SECONDS[site.world.seed % len(_UPGRADE_SECONDS)])

    def _burst(self, down_seconds: float | None) -> None:
        """Load a healthy rack after an idle period, so that its pool bursts and must repay that.

        With `down_seconds`, all agents stop cleanly during the burst, and lose their accounts.
        """
        site = self.site
        for machine in site.machines:
            machine.has_meter = True
            machine.uncapped_watts = 0
        self._load(0.0)
        site.run_for(_SAVING_SECONDS)
        self._load(1.0)
        if down_seconds is not None:
            site.run_for(site.chance.uniform(*_BURST_SECONDS))
            for node in site.living:
                site.upgrade(node, down_seconds)
        site.run_for(_SATURATED_SECONDS)

    def _saturate_after_replacements(self) -> None:
        """Repeat with a whole rack: peers reserve watts for a dead node that it does not draw."""
        site = self.site
        dead = [node for node in site.nodes.values() if node.is_dead and not node.is_retired]
        for node in dead:
            site.replace(node)
        if dead:
            site.run_for(_REPLACEMENT_SECONDS)
            self._saturate()

    def _saturate(self) -> None:
        """Load every machine at once, just after half of the agents or all meters have failed.

        An idle rack has the highest caps, so this is the hardest minute for a continuous budget.
        """
        site = self.site
        are_meters_lost = self.site.world.seed % 2 == 0
        for machine in site.machines:
            machine.has_meter = True
            machine.is_stuck = False
        self._load(0.0)
        site.run_for(_IDLE_SECONDS)
        for index, node in enumerate(site.living):
            node.machine.has_meter = not are_meters_lost
            if index % 2 and not are_meters_lost:
                site.crash(node, _SATURATED_SECONDS)
        for machine in site.machines:  # fans speed up, so each machine draws its whole floor
            machine.uncapped_watts = FLOOR_WATTS - BASE_WATTS
        self._load(1.0)
        site.run_for(_SATURATED_SECONDS + 1)

    def _load(self, ratio: float) -> None:
        for node in self.site.living:
            node.machine.demand_watts = int(ratio * node.machine.maximum_watts)
            node.push_wants()

    def plan_faults(self, end: float) -> None:
        """Schedule crashes, reboots, stuck hardware and demand changes until `end`."""
        chance = self.site.chance
        at_seconds = chance.expovariate(1 / FAULT_EVERY_SECONDS)
        while at_seconds <= end:
            self.site.world.at(at_seconds, self._fault, chance.random())
            at_seconds += chance.expovariate(1 / FAULT_EVERY_SECONDS)

    def _fault(self, which: float) -> None:
        site = self.site
        node = site.chance.choice(site.living)
        if which < CRASH:
            site.crash(node)
        elif which < REBOOT:
            site.reboot(node)
        elif which < STICK:
            node.machine.is_stuck = not node.machine.is_stuck
        else:
            node.machine.demand_watts = int(site.chance.uniform(0, 1) * node.machine.maximum_watts)
            node.push_wants()

    def _plan_defects(self, end: float) -> None:
        """Give each defect to one machine for a while. Those of the driver need a `GpuNode`."""
        world = self.site.world
        rng = self.site.world.chance("defects")
        for kind in (*KINDS, STALL):
            active = rng.choice(self.site.machines).defects.active
            start = rng.uniform(5, end)
            world.at(start, active.add, kind)
            world.at(min(end, start + rng.uniform(5, 40)), active.discard, kind)

    def _toggle_meter(self) -> None:
        machine = self.site.chance.choice(self.site.machines)
        machine.has_meter = not machine.has_meter
        self.site.counts["meter faults"] += not machine.has_meter

    def _plan_deaths(self, end: float) -> None:
        chance = self.site.chance
        if self.is_heavy:
            first = chance.uniform(10, end * 0.4)
            for _ in range(3):
                self.site.world.at(first + chance.uniform(0, 15), self._die)
        elif chance.random() < REPLACED_RATIO:
            self.site.world.at(chance.uniform(20, end * 0.7), self._die)

    def _die(self) -> None:
        site = self.site
        node = site.chance.choice(site.living)
        site.kill(node)
        if self.is_heavy:
            site.world.after(site.chance.uniform(5, 20), site.replace, node)
        elif site.chance.random() < REPLACED_RATIO:
            site.world.after(site.chance.uniform(10, 40), site.replace, node)

    def _sample(self, end: float) -> None:
        self.stranded_ratios.append(stranded_ratio(self.site))
        if self.site.world.now < end:
            self.site.world.after(1.0, self._sample, end)
