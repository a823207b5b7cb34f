"""Simulated power-capping hardware. All watts are relative to the slot's floor."""

import random
from collections.abc import Callable

from esnode.drivers.simulated.sensors import IDEAL, Fans, Sensors, SimulatedMeter
from simulations.power.defects import Defects
from simulations.world import World

MAXIMUM_WATTS = 4000
"""Adjustable range of a slot: eight devices of 500 W."""
CALL_SECONDS = (0.005, 0.03)
FAILURE_RATIO = 0.01
SETTLE_SECONDS = (0.05, 0.5)
BASE_WATTS = 1500
"""What the machine really draws of its floor."""


class Machine:
    """One machine. Work draws power only while the gate is open."""

    def __init__(
        self, world: World, chance: random.Random, *, on_change: Callable[[Machine], None]
    ) -> None:
        self._world = world
        self._chance = chance
        self._on_change = on_change
        self.maximum_watts = MAXIMUM_WATTS
        """Maximum uncapped draw."""
        self.limit_watts = MAXIMUM_WATTS
        self._held: list[int] = []
        """Limits from unsettled calls; any of them may be in effect."""
        self.is_gate_open = False
        self.is_on = True
        self.is_stuck = False
        """If set, limit changes are silently ignored."""
        self.defects = Defects()
        self.has_meter = True
        self.demand_watts = 0
        self.uncapped_watts = 0
        """Draw that no limit controls, such as fans or an unknown load."""
        self.ignores_gate = False
        self.bound_watts = 0
        self.boots = 0
        self.set_sensors(IDEAL, random.Random(0))

    def set_sensors(self, sensors: Sensors, rng: random.Random) -> None:
        """Give the machine imperfect sensors, before the run starts."""
        self.sensors = sensors
        self.sensor_rng = rng
        self._meter, self._fans = SimulatedMeter(sensors, rng), Fans(sensors)

    def read_meter(self) -> float:
        """Return what the node meter shows. The meter averages the draw that these calls see."""
        return self._meter.read(self.inlet_watts, self._world.now)

    def become(self, maximum_watts: int) -> None:
        """Set the machine's maximum draw before the run starts."""
        self.maximum_watts = self.limit_watts = maximum_watts

    def refresh(self) -> None:
        """Recompute the upper bound on draw."""
        is_running = self.is_on and (self.is_gate_open or self.ignores_gate)
        self.bound_watts = max([self.limit_watts, *self._held]) if is_running else 0
        self._on_change(self)

    @property
    def draw_watts(self) -> int:
        """Current draw above the floor."""
        if not self.is_on:
            return 0
        return min(self.demand_watts, self.bound_watts) + self.uncapped_watts

    @property
    def inlet_watts(self) -> int:
        """The whole machine's draw. Unlike the other figures, it is not relative to the floor."""
        fan_watts = round(self._fans.draw_watts(self.uncapped_watts, self._world.now))
        return BASE_WATTS + self.draw_watts - self.uncapped_watts + fan_watts if self.is_on else 0

    def set_limit(self, watts: int, done: Callable[[int], None]) -> None:
        """Set the limit. An increase applies immediately, a decrease after a settling time.

        `done` receives the limit in effect after the call.
        """
        before = self.limit_watts
        boot = self.boots
        target = max(0, min(self.maximum_watts, watts))
        held = max(before, target)
        self._held.append(held)
        self.refresh()
        is_taken = not self.is_stuck and self._chance.random() > FAILURE_RATIO

        def end() -> None:
            if boot == self.boots and is_taken and self.is_on:
                self.limit_watts = target
                wait_seconds = self._chance.uniform(*SETTLE_SECONDS) if target < before else 0.0
                self._world.after(wait_seconds, let_go)
            else:
                let_go()
            self.refresh()
            done(self.limit_watts)

        def let_go() -> None:
            if boot == self.boots:
                self._held.remove(held)
                self.refresh()

        self._world.after(self._chance.uniform(*CALL_SECONDS), end)

    def reboot(self) -> None:
        """Reset the limit and close the power gate."""
        self.boots += 1
        self.limit_watts = self.maximum_watts
        self._held = []
        self.is_gate_open = False
        self.refresh()

    def power_off(self) -> None:
        """Power the machine off."""
        self.is_on = False
        self.refresh()
