"""Upper bound on the draw of components that have no power limit.

The node's cap is only as safe as this bound, and idle draw says nothing about draw under load. The
meter can therefore raise the bound but never lower it. Operators can set a value measured under
load with `power_rest_watts`.
"""

from collections.abc import Container, Mapping

from esnode.model.readings.gpu_problem import GpuProblem
from esnode.power.forecast.assumptions import SUPPLY_EFFICIENCY_RATIO
from esnode.power.measure.supply import Chassis, Efficiency
from esnode.power.measure.uncapped_estimate import MARGIN_RATIO, UncappedLoadEstimator

EFFICIENCY = Efficiency(points=((0, SUPPLY_EFFICIENCY_RATIO),))
"""The default efficiency."""
REST_BASE_WATTS = 200
REST_PER_GPU_WATTS = 300
"""Default allowance per GPU for fans, CPUs, memory and network. A 10.2 kW system with eight 700 W
GPUs draws 4.6 kW besides them at full fan speed, and half that when idle.
"""
MODULE_CPU_WATTS_PER_GPU = 150
"""The part of that allowance which is assumed to be a CPU inside a superchip's module limit."""
_SCALED_ABOVE_WATTS = 700
_REST_PER_GPU_WATT = 0.8
"""Brings a system with eight 1,000 W GPUs and two 350 W CPUs to its rating of 14.3 kW.

Source: NVIDIA's DGX B200 user guide.
"""


def extra_reserve_watts(gpu_maximum_watts: int) -> int:
    """Return what a large GPU adds to the default allowance."""
    return round(_REST_PER_GPU_WATT * max(0, gpu_maximum_watts - _SCALED_ABOVE_WATTS))


class UncappedLoadBound:
    """Bounds this node's uncapped load."""

    def __init__(self, configured_watts: int | None, efficiency: Efficiency) -> None:
        """`configured_watts` is the configured `power_rest_watts`, if any."""
        self._efficiency = efficiency
        self._nominal_watts = REST_BASE_WATTS if configured_watts is None else configured_watts
        self._has_devices = False
        self.is_configured = configured_watts is not None
        """Whether an operator configured the bound."""
        self.rest = _initial_estimator(self._nominal_watts)
        """The meter-based estimate, which can also fall."""

    @property
    def nominal_watts(self) -> int:
        """The configured or default bound, whatever the meter shows."""
        return self._nominal_watts

    def count_gpus(self, count: int) -> None:
        """Scale the default bound to the number of GPUs."""
        self._set_default(REST_BASE_WATTS + REST_PER_GPU_WATTS * count)

    def _set_default(self, watts: int) -> None:
        if self.is_configured:
            return
        self._nominal_watts = watts
        if not self._has_devices:
            self.rest = _initial_estimator(self._nominal_watts)
        self._has_devices = True

    def uncounted(self, gpus: Mapping[str, bool], limited: Container[str]) -> tuple[str, ...]:
        """Describe GPUs that are neither limited nor covered by `power_rest_watts`.

        `gpus` maps each GPU to whether it reports that limits are unsupported. An unresponsive GPU
        is never covered, because its range is unknown.
        """
        messages: list[str] = []
        for gpu, is_unsupported in gpus.items():
            if gpu in limited or (is_unsupported and self.is_configured):
                continue
            reason = "power limit range not reported yet"
            if is_unsupported:
                reason = (
                    "power limits are not supported; include this GPU's maximum draw in "
                    "power_rest_watts"
                )
            messages.append(GpuProblem.of(gpu, reason))
        return tuple(messages)

    @property
    def chassis(self) -> Chassis:
        """The configured or default bound, raised if the meter shows more.

        The bound has its own margin, so the estimate's margin applies only above it. That margin
        grows with the excess. Otherwise an estimate that stays a watt above the bound would keep
        the whole margin for ever.
        """
        rest_watts = self._nominal_watts + self.rest.surplus_watts
        excess_watts = self.rest.seen_watts - self._nominal_watts
        if excess_watts > 0:
            rest_watts = min(self.rest.watts, rest_watts + 2 * excess_watts)
        return Chassis(rest_watts=rest_watts, efficiency=self._efficiency)


def _initial_estimator(nominal_watts: int) -> UncappedLoadEstimator:
    """Return an estimator whose initial value, including its margin, is `nominal_watts`."""
    rest = UncappedLoadEstimator(int(nominal_watts / (1.0 + MARGIN_RATIO)))
    rest.observe(draw_watts=0.0, devices_watts=0.0, cap_watts=None, efficiency=EFFICIENCY, now=0.0)
    return rest
