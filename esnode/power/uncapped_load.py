"""What a machine draws besides the devices that take limits: the figure that bounds it.

Pure. Its own file because it is a decision: the bound of a whole machine is only as good as this
figure, so a meter may raise it and never lower it. What a machine draws while it idles bounds
nothing once work begins; an operator who has measured it under load says so (`power_rest_watts`).
It must not know limits.
"""

from collections.abc import Container, Mapping

from esnode.power.limits.split import Chassis
from esnode.power.limits.supply import Efficiency
from esnode.power.limits.uncapped_load import MARGIN_RATIO, Rest

EFFICIENCY = Efficiency(points=((0, 0.92),))
"""Of power supplies nobody said anything about: the worst of 80 PLUS Platinum at half load."""
REST_BASE_WATTS = 200
REST_PER_GPU_WATTS = 300
"""Fans, processors, memory and network of a server, for each GPU in it, until an operator says.
Source: an eight-GPU system of 10.2 kW with GPUs of 700 W, its fans at full speed, draws 4.6 kW
beside them; half of that without load."""


class Besides:
    """Everything without a limit in one machine."""

    def __init__(self, said_watts: int | None, efficiency: Efficiency) -> None:
        """Begin; `said_watts` is an operator's figure."""
        self._efficiency = efficiency
        self._figure_watts = REST_BASE_WATTS if said_watts is None else said_watts
        self._has_devices = False
        self.is_said = said_watts is not None
        """Whether an operator has said what it is at most."""
        self.rest = _begin_rest(self._figure_watts)
        """What the meter shows of it; it falls, too."""

    def count_gpus(self, count: int) -> None:
        """So many GPUs are in the machine."""
        if self.is_said:
            return
        self._figure_watts = REST_BASE_WATTS + REST_PER_GPU_WATTS * count
        if not self._has_devices:
            self.rest = _begin_rest(self._figure_watts)
        self._has_devices = True

    def uncounted(self, gpus: Mapping[str, bool], limited: Container[str]) -> tuple[str, ...]:
        """Of the machine's GPUs those whose draw is neither limited nor in an operator's figure.

        `gpus` says of each whether it answers that it takes no limit. One that is silent is in no
        figure: its limit, and its most, will be known once it answers.
        """
        lines: list[str] = []
        for gpu, takes_none in gpus.items():
            if gpu in limited or (takes_none and self.is_said):
                continue
            why = "it has not said yet between what its power limit can be set"
            if takes_none:
                why = "it takes no power limit: set power_rest_watts, with its most in it"
            lines.append(f"{gpu}: {why}")
        return tuple(lines)

    @property
    def chassis(self) -> Chassis:
        """At its most: what the meter shows only ever adds to the figure.

        The figure has its own margin: that of the estimate counts once it is above.
        """
        rest_watts = self._figure_watts + self.rest.surplus_watts
        if self.rest.seen_watts > self._figure_watts:
            rest_watts = max(self.rest.watts, rest_watts)
        return Chassis(rest_watts=rest_watts, efficiency=self._efficiency)


def _begin_rest(figure_watts: int) -> Rest:
    """An estimate that begins at this figure, its margin included, so that it falls from there."""
    rest = Rest(int(figure_watts / (1.0 + MARGIN_RATIO)))
    rest.observe(draw_watts=0.0, devices_watts=0.0, cap_watts=None, efficiency=EFFICIENCY, now=0.0)
    return rest
