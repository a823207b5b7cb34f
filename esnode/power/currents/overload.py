"""Turns a current above its rating into an input of the emergency throttle of power domains.

The throttle first acts on the domains that cover the gauge's stated circuits. If the current does
not fall, other nodes must be on that circuit, so the rack's domain acts too.

A meter that is lost or stuck costs nothing, unless one of its circuits was overloaded. That current
is then assumed to follow the draw of the throttled nodes.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.continuous_budget import OverloadWindow
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.meter import NodesDraw
from cluster.power.metered_current import MeteredCurrent
from cluster.power.units import EMERGENCY_RATIO, PowerDomainId
from esnode.power.currents.gauges import CurrentRating, Gauge, MeteredPdu, stated_circuits
from esnode.power.wiring.model import CircuitKind, Wiring
from esnode.power.wiring.signed import SignedWiring

ESCALATE_SECONDS = 30.0
"""The time in which the covering domains must halve an excess: enough for four cuts to show."""

_STEP_AMPERES_MIN = 0.15
"""A smaller fall can be a flicker of the last digit."""
_RECENT_COUNT = 10
"""The readings whose mean sets the depth of a cut."""

_Key = tuple[str, str]
"""A meter's ID and a gauge's name."""
_RatedAmperes = Annotated[float, msgspec.Meta(gt=0)]
_NodeIdBytes = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]


class _CurrentWindow:
    """Compares a current with the full rating at once, and with the continuous one as a mean."""

    def __init__(self) -> None:
        self._window = OverloadWindow()
        self._recent: deque[float] = deque(maxlen=_RECENT_COUNT)

    def compare(self, amperes: float, rating: CurrentRating, now: float) -> tuple[float, float]:
        """Return a current, and the rating that applies to it."""
        self._recent.append(amperes)
        judged, rated = self._window.compare_with(amperes, *rating, now)
        # A lasting excess can pass either threshold by only a little. Cuts of that size would look
        # ineffective, and so spread to the whole rack.
        lasting = min(amperes, fmean(self._recent))
        if EMERGENCY_RATIO < judged / rated < lasting / rating.continuous_amperes:
            return lasting, rating.continuous_amperes
        return judged, rated


class _Progress(NamedTuple):
    """The current that the cuts must reach in time."""

    since_seconds: float
    goal_amperes: float


@dataclass(slots=True, kw_only=True)
class _Overload:
    """A gauge that has exceeded its rating. It is followed until the throttle has ended."""

    gauge: Gauge
    """Its last known reading."""
    draws: Mapping[NodeId, float]
    """The nodes' watts at that reading."""
    was_over: bool = True
    """That reading exceeded its rating."""
    progress: _Progress | None = None
    is_escalated: bool = False

    def assumed_amperes(
        self, configs: Sequence[DomainConfig], draws: Mapping[NodeId, float]
    ) -> float:
        """Scale the last reading by the draw of the throttled nodes."""
        members = {node_id for config in configs for node_id in config.holders}
        before = {
            node_id: watts
            for node_id, watts in self.draws.items()
            if node_id in members or self.is_escalated or not members
        }
        before_watts = sum(before.values())
        watts = sum(draws.get(node_id, watts) for node_id, watts in before.items())
        ratio = watts / before_watts if before_watts else 1.0
        if not self.was_over:
            # The nodes' meters can still be showing the cut that this reading already includes.
            ratio = max(1.0, ratio)
        return ratio * (self.gauge.amperes or 0.0)

    def check_progress(self, amperes: float, rated_amperes: float, now: float) -> None:
        """Escalate to the rack once an excess has not halved in time."""
        excess_amperes = amperes - EMERGENCY_RATIO * rated_amperes
        before = self.progress
        if excess_amperes <= 0:
            self.progress = None
        elif before is None or amperes < before.goal_amperes:
            step_amperes = max(_STEP_AMPERES_MIN, excess_amperes / 2)
            self.progress = _Progress(now, amperes - step_amperes)
        elif now - before.since_seconds >= ESCALATE_SECONDS:
            self.is_escalated = True


class StoredOverload(msgspec.Struct, kw_only=True):
    """An `_Overload` for the next agent. Field names are stored."""

    meter_id: str
    name: str
    label: str
    kind: CircuitKind
    amperes: float | None
    rating_amperes: tuple[_RatedAmperes, _RatedAmperes] | None
    circuit_keys: list[str]
    draws_watts: list[tuple[_NodeIdBytes, float]]
    was_over: bool
    is_escalated: bool

    @classmethod
    def of(cls, meter_id: str, overload: _Overload) -> StoredOverload:
        """Describe an overload."""
        gauge = overload.gauge
        return cls(
            meter_id=meter_id,
            name=gauge.name,
            label=gauge.label,
            kind=gauge.kind,
            amperes=gauge.amperes,
            rating_amperes=gauge.rating,
            circuit_keys=[circuit.key for circuit in gauge.circuits],
            draws_watts=[(bytes(node_id), watts) for node_id, watts in overload.draws.items()],
            was_over=overload.was_over,
            is_escalated=overload.is_escalated,
        )

    def restored(self, wiring: Wiring) -> _Overload:
        """Return the overload, on the circuits that the wiring still has."""
        circuits = stated_circuits(wiring, self.kind)
        gauge = Gauge(
            name=self.name,
            label=self.label,
            kind=self.kind,
            amperes=self.amperes,
            rating=self.rating_amperes and CurrentRating(*self.rating_amperes),
            circuits=tuple(one for one in circuits if one.key in self.circuit_keys),
        )
        draws = {NodeId(node_id): watts for node_id, watts in self.draws_watts}
        return _Overload(
            gauge=gauge, draws=draws, was_over=self.was_over, is_escalated=self.is_escalated
        )


class OverloadMonitor:
    """The overloaded circuits of a rack. Every node derives them from the same gossip."""

    def __init__(self) -> None:
        self.currents: Mapping[PowerDomainId, Sequence[MeteredCurrent]] = {}
        """The input of each domain's throttle."""
        self.alarms: tuple[str, ...] = ()
        self._windows: dict[_Key, _CurrentWindow] = {}
        self._overloads: dict[_Key, _Overload] = {}

    def stored(self) -> list[StoredOverload]:
        """Return the overloads that are being followed."""
        return [StoredOverload.of(meter_id, one) for (meter_id, _), one in self._overloads.items()]

    def restore(self, stored: Sequence[StoredOverload], wiring: Wiring) -> None:
        """Follow the last agent's overloads too. The next update drops those that have ended."""
        for one in stored:
            self._overloads.setdefault((one.meter_id, one.name), one.restored(wiring))

    def update(
        self,
        signed: SignedWiring,
        rack_id: PowerDomainId,
        pdus: Sequence[MeteredPdu],
        draws: Mapping[NodeId, float],
        now: float,
        *,
        is_throttled: bool,
    ) -> None:
        """Judge the latest readings, once a second. `is_throttled` says so of this node."""
        currents = defaultdict(list)
        alarms = []
        windows = {}
        overloads = {}
        for pdu, gauge in self._gauges(pdus):
            key = pdu.meter.id, gauge.name
            overload = self._overloads.get(key)
            is_assumed = gauge.amperes is None
            if overload is not None and is_assumed:
                gauge = overload.gauge
            if gauge.amperes is None or gauge.rating is None:
                continue
            configs = _covering(signed, gauge)
            amperes = gauge.amperes
            if overload is not None and is_assumed:
                amperes = overload.assumed_amperes(configs, draws)
            windows[key] = self._windows.get(key) or _CurrentWindow()
            continuous_ratio = amperes / gauge.rating.continuous_amperes
            amperes, rated_amperes = windows[key].compare(amperes, gauge.rating, now)
            ratio = amperes / rated_amperes
            is_over = ratio > EMERGENCY_RATIO
            if not is_over and not (overload and (is_throttled or is_assumed)):
                continue

            overload = overloads[key] = overload or _Overload(gauge=gauge, draws=draws)
            # A stuck meter repeats an excess after the nodes have been throttled.
            if not is_assumed and (gauge.amperes != overload.gauge.amperes or not is_over):
                overload.gauge = gauge
                overload.draws = draws
                overload.was_over = is_over
            # Once a reading has shown that the cut works, an assumption is no reason to spread it.
            if overload.was_over or not is_assumed:
                overload.check_progress(amperes, rated_amperes, now)
            verb = "is assumed to carry" if is_assumed else "carries"
            current = MeteredCurrent(
                ratio=ratio,
                reason=f"{gauge.label} {verb} {amperes:.1f} A of {rated_amperes:g} A",
                age_seconds=0.0 if is_assumed else (pdu.age_seconds or 0.0) + pdu.repeated_seconds,
                is_corroborated=pdu.is_corroborated and not is_assumed,
                name=" ".join(key),
                continuous_ratio=continuous_ratio,
            )
            nodes = {config.domain_id: _nodes_draw(config, draws) for config in configs}
            if overload.is_escalated or not configs:
                nodes[rack_id] = NodesDraw(watts=sum(draws.values()), reporters=draws.keys())
            for domain_id, draw in nodes.items():
                currents[domain_id].append(replace(current, nodes=draw))
            alarms.append(_alarm(gauge, is_assumed=is_assumed, is_rack=rack_id in nodes))
        self.currents = currents
        self.alarms = tuple(alarms)
        self._windows = windows
        self._overloads = overloads

    def _gauges(self, pdus: Sequence[MeteredPdu]) -> Iterator[tuple[MeteredPdu, Gauge]]:
        """Yield every gauge, and as unknown the overloaded ones that their meter now lacks."""
        for pdu in pdus:
            yield from ((pdu, gauge) for gauge in pdu.gauges)
            names = {gauge.name for gauge in pdu.gauges}
            for (meter_id, name), overload in self._overloads.items():
                if meter_id == pdu.meter.id and name not in names:
                    yield pdu, replace(overload.gauge, amperes=None)


def _covering(signed: SignedWiring, gauge: Gauge) -> list[DomainConfig]:
    """Return the domains of a gauge's circuits; none if the rack's own bounds any of them."""
    configs = [signed.configs.get(circuit) for circuit in gauge.circuits]
    usable = [config for config in configs if config is not None and not config.is_removed]
    return usable if len(usable) == len(configs) else []


def _nodes_draw(config: DomainConfig, draws: Mapping[NodeId, float]) -> NodesDraw:
    """Return the part of the nodes' draws that a circuit's domain carries."""
    reporters = draws.keys() & config.holders
    watts = sum(draws[node_id] * config.portions.of(node_id).ratio for node_id in reporters)
    return NodesDraw(watts=watts, reporters=reporters)


def _alarm(gauge: Gauge, *, is_assumed: bool, is_rack: bool) -> str:
    nodes = "the whole rack" if is_rack else "the nodes that are stated on it"
    text = f"{gauge.label} has exceeded its rating, which throttles {nodes}"
    if is_assumed:
        text += (
            "; its current is now unknown, so repair the meter, or set enabled = false in its "
            "[[drivers]] table and reload"
        )
    return text
