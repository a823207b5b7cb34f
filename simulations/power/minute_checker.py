"""Checks a continuous budget against the machines' true draw: the mean of every 60 s."""

from collections import deque

from simulations.power.checker import Checker
from simulations.power.machine import Machine
from simulations.power.operator import FLOOR_WATTS, SimulatedOperator
from simulations.world import World

_STEP_SECONDS = 0.25
_SAMPLES = round(60 / _STEP_SECONDS)
_MARGIN_RATIO = 0.03
"""The default margin. The simulated rack is configured without one."""


class MinuteChecker:
    """Accuses the rack if a minute's mean draw exceeds the budget although it could have been held.

    It cannot be held while the machines that nothing controls, plus the others at their lowest
    limits, draw more. Such a moment is allowed that draw. A clean stop is no such excuse.
    """

    def __init__(
        self, world: World, operator: SimulatedOperator, checker: Checker, machines: list[Machine]
    ) -> None:
        self._world = world
        self._operator = operator
        self._checker = checker
        self._machines = machines
        self._samples: deque[tuple[int, int]] = deque(maxlen=_SAMPLES)
        self.highest_ratio = 0.0
        """The highest mean draw of a minute, divided by what was allowed."""
        self.pooled_seconds = 0.0
        """For how long a node drew more than its allowance, with the pool's permission."""
        self.burst_seconds = 0.0
        """For how long a whole pool did."""
        world.after(_STEP_SECONDS, self._sample)

    def _sample(self) -> None:
        self._world.after(_STEP_SECONDS, self._sample)
        operator = self._operator
        nodes = self._checker.nodes.values()
        controlled = {
            id(node.machine): node
            for node in nodes
            if (node.is_up or node.is_stopped_cleanly) and not node.machine.is_stuck
        }
        regulations = [node.power.regulation for node in nodes if node.power is not None]
        if any(each.pooled_excess_watts for each in regulations):
            self.pooled_seconds += _STEP_SECONDS
        if any(domain.minute.is_bursting for each in regulations for domain in each.domains):
            self.burst_seconds += _STEP_SECONDS
        draw = lowest = sum(
            watts for slot, watts in operator.added_watts.items() if slot not in operator.slots
        )
        for machine in self._machines:
            machine.read_meter()  # it keeps measuring while its agent is down
            draw += machine.inlet_watts
            node = controlled.get(id(machine))
            floor = None if node is None else FLOOR_WATTS + node.floor_offset_watts
            lowest += machine.inlet_watts if floor is None else min(floor, machine.inlet_watts)
        budget = operator.largest_continuous_watts(self._checker.oldest_sequence())
        self._samples.append((draw, max(budget, lowest)))
        if len(self._samples) == _SAMPLES:
            drawn, allowed = (sum(values) / _SAMPLES for values in zip(*self._samples, strict=True))
            self.highest_ratio = max(self.highest_ratio, drawn / allowed)
            if drawn * (1 - _MARGIN_RATIO) > allowed:
                detail = f"the last minute's mean is {drawn:.0f} W, {allowed:.0f} W allowed"
                self._checker.accuse("minute", detail)
