"""Conditions that count only once they have lasted: an overloaded rack, and a power brake.

A *condition* is a named, ongoing state that status pages and alerts show. A rack is *overloaded* if
its draw is above what its caps may total: its budget, or its *peak* if it has one. With a peak, the
budget still bounds each minute's mean. A *power brake* is a hardware signal that slows the GPUs.
"""

from collections import deque
from collections.abc import Callable, Iterator
from statistics import fmean
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.clock import unix_seconds
from esnode.base.text import watts_text
from esnode.control.hardware_conditions import braked_gpus
from esnode.control.status_conditions import gpu_names
from esnode.model.domain_draw import exceeded_bound
from esnode.model.readings.ignoring.entries import IgnoredConditions, entry_of
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.controller import PowerController
from esnode.power.node.view import rack_draw_of

_LASTING_SECONDS = 10.0
"""A budget cut takes a few seconds to settle, and a power brake also rides out brief dips."""
_MEAN_SECONDS = 60.0
"""Under a peak, the budget bounds the mean draw of this period."""


class _RackDraw(NamedTuple):
    at_seconds: float
    watts: float


class _MeanDraws(NamedTuple):
    minute_watts: float
    recent_watts: float
    """Over the last `_LASTING_SECONDS`."""


class LastingConditions:
    """Reports the power conditions that have held without a break."""

    def __init__(self, power: PowerController, clock: Callable[[], float]) -> None:
        self._power = power
        self._clock = clock
        self._since: dict[tuple[str, str], float] = {}
        """When each present condition was first observed, by kind and subject."""
        self._draws: deque[_RackDraw] = deque()
        """The rack's draws under `_continuous_watts`. Only the first is older than a minute."""
        self._continuous_watts: int | None = None

    def update(
        self, snapshot: Snapshot, ignored: IgnoredConditions | None = None
    ) -> list[Condition]:
        """Return the lasting conditions, each dated from its first observation.

        A GPU whose power brake is `ignored` gets a condition of its own.
        """
        now = self._clock()
        present = [*self._overload(), *_power_brake(snapshot, ignored or IgnoredConditions())]
        keys = [(condition.kind, condition.subject) for condition in present]
        self._since = {key: self._since.get(key, now) for key in keys}
        lasting = []
        for condition in present:
            age = now - self._since[condition.kind, condition.subject]
            if age >= _LASTING_SECONDS:
                lasting.append(replace(condition, since_unix_seconds=int(unix_seconds() - age)))
        return lasting

    def _overload(self) -> Iterator[Condition]:
        """Yield an emergency throttle, an overloaded rack, and this node's part in the overload."""
        power = self._power
        governor = self._power.governor
        if (config := power.rack_state.rack_config) is None:
            return
        if governor is not None and governor.power.is_throttled:
            yield Condition.of(ConditionKind.EMERGENCY_THROTTLE)

        # An unknown draw counts as none here, because only a known one proves an overload.
        draw = rack_draw_of(power, config)["watts"] or 0
        bound = "budget"
        bound_watts = config.budget_watts
        if config.peak_watts:
            bound = "peak"
            bound_watts = config.peak_watts
        means = self._means(draw, config.budget_watts if config.peak_watts else None)
        text = f"The rack draws {watts_text(draw)} of a {bound} of {watts_text(bound_watts)}"
        is_ongoing = True
        if not exceeded_bound(draw, config.budget_watts, config.peak_watts):
            # Under a peak, the budget still bounds the mean draw of a minute.
            if means is None or means.minute_watts <= config.budget_watts:
                return
            bound = "budget"
            # The minute's mean can still be high after the excess itself has ended.
            is_ongoing = means.recent_watts > config.budget_watts
            text = (
                f"The rack drew {watts_text(means.minute_watts)} over the last minute, of a "
                f"budget of {watts_text(config.budget_watts)}"
            )
        yield Condition.of(ConditionKind.RACK_OVER_BUDGET, text)

        # An open gate means that this node's cap is confirmed, so the excess is elsewhere.
        own_draw = power.demand_estimator.draw.watts
        if governor is None or own_draw is None or power.gate.is_open or not is_ongoing:
            return
        target = governor.power.view(power.now()).actuator.wanted_watts
        cap = governor.floor_watts + (target or 0)
        if own_draw > cap:
            text = (
                f"Ignores its cap while the rack is over {bound}: draws {watts_text(own_draw)}, "
                f"but was told to stay under {watts_text(cap)}"
            )
            yield Condition.of(ConditionKind.POWER_CAP_IGNORED, text)

    def _means(self, draw_watts: float, continuous_watts: int | None) -> _MeanDraws | None:
        """Return the mean draw of the last minute and of its last seconds, under a peak.

        None until one budget has applied for a minute.
        """
        now = self._power.now()
        draws = self._draws
        if continuous_watts is None or continuous_watts != self._continuous_watts:
            draws.clear()
        self._continuous_watts = continuous_watts
        draws.append(_RackDraw(now, draw_watts))
        while len(draws) > 1 and now - draws[1].at_seconds >= _MEAN_SECONDS:
            draws.popleft()
        if now - draws[0].at_seconds < _MEAN_SECONDS:
            return None

        def mean_watts(seconds: float) -> float:
            return fmean(draw.watts for draw in draws if now - draw.at_seconds < seconds)

        return _MeanDraws(mean_watts(_MEAN_SECONDS), mean_watts(_LASTING_SECONDS))


def _power_brake(snapshot: Snapshot, ignored: IgnoredConditions) -> Iterator[Condition]:
    kind = ConditionKind.POWER_BRAKE
    for subject, braked in ignored.split_gpus(kind, braked_gpus(snapshot)).items():
        names = gpu_names(snapshot)
        text = f"The power brake slows GPU {', '.join(names[uuid] for uuid in braked)}"
        entries = tuple(entry_of(kind, uuid) for uuid in braked)  # another GPU's brake still alarms
        yield replace(Condition.of(kind, text, subject), ignore_entries=entries)
