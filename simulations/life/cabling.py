"""The PDUs, cords and busway of a life: as they really are, and as a site file states them."""

import random
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import ceil, inf, sqrt

from esnode.power.site.file import parse_site
from simulations.phasors.failures import WorstCase
from simulations.phasors.wiring import (
    DELTA,
    WYE,
    Bank,
    Breaker,
    Busway,
    Cord,
    Feed,
    Load,
    Site,
    rotated,
)

CONTINUOUS_RATIO = 0.8
OVERLOAD_RATIO = 1.25
"""Of the full rating, which the preview of a brief overload states."""
SWITCH = "switch"
PUMP = "pump"
_SWITCH_WATTS = 60
_EQUIPMENT_WATTS = 110
"""Every breaker has this much room for the switch and the pump."""
_POWER_FACTOR = 0.95
_LOW_VOLTAGE_RATIO = 0.05
_STRONGER_RATIO = 1.2
"""Of the other breakers to the weakest."""
_BUSWAY = "row-a"


@dataclass(frozen=True, slots=True, kw_only=True)
class Style:
    """The PDUs of each rack, the cords of each server, and the key that states them."""

    key: str
    is_delta: bool = False
    pdus: str = "a"
    bank_count: int = 0
    cord_count: int = 1
    spare_count: int = 0

    @property
    def volts(self) -> int:
        """The nominal voltage between two lines."""
        return 208 if self.is_delta else 400


STYLES = {
    "even": Style(key="cords", is_delta=True, bank_count=3, cord_count=6, spare_count=2),
    "single": Style(key="plugs", is_delta=True, bank_count=3),
    "dual": Style(key="plugs", pdus="ab", bank_count=6, cord_count=2, spare_count=1),
    "triple": Style(key="plugs", pdus="abc", cord_count=6, spare_count=2),
    "listed": Style(key="phases"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Cabling:
    """Racks of one style. Every server and static load has its outlets, even before it exists."""

    style: Style
    variant: int
    """Chooses the outlets, and the rotation of each rack's phases."""
    busway: str
    """``none``, one that is ``shared`` by all PDUs, or one for ``each`` PDU of a rack."""
    nodes: Mapping[str, tuple[str, ...]]
    """By rack: the servers that the site file lists."""
    is_strict: bool = False
    bank_amperes: float = inf
    feed_amperes: float = inf
    busway_amperes: float = inf
    second_feeds: Mapping[str, str] = field(default_factory=dict)
    """The racks that use their second feed: within the rating (``a``), or with overload (``b``).
    A style with one PDU then stands for the feed that remains."""

    @property
    def meters(self) -> list[str]:
        """The meters of a rack's feeds, of which there are at least two."""
        return [f"pdu-{pdu}" for pdu in max(self.style.pdus, "ab", key=len)]

    def overload_ratio(self, breaker: Breaker, restored: Collection[str]) -> float:
        """Return how far the caps may exceed a rating, unless the fallback has `restored` it."""
        rack, _, _ = breaker.device.partition(".")
        return OVERLOAD_RATIO if self.second_feeds.get(rack) == "b" and rack not in restored else 1

    def has_same_cords(self, other: Cabling) -> bool:
        """Whether every load is on the same circuits in both."""
        mine, theirs = (
            (one.style, one.variant, one.busway, one.nodes.keys()) for one in (self, other)
        )
        return mine == theirs

    def sized(self, watts: Mapping[str, float], weakest: str) -> Cabling:
        """Choose breakers of which the weakest kind carries just these draws, by RACK/NAME."""
        # esnode keeps each pair of lines within a third of a delta breaker, like a line of a wye.
        wye = replace(self, style=replace(self.style, is_delta=False)).worst_case()
        highest = dict.fromkeys(("bank", "feed", "busway"), 0.0)
        for breaker in wye.ratings_amperes:
            kind = "busway" if breaker.device.startswith(_BUSWAY) else "feed"
            kind = "bank" if breaker.circuit.startswith("bank") else kind
            highest[kind] = max(highest[kind], wye.amperes(breaker, watts))

        def amperes(kind: str) -> float:
            equipment_watts = _EQUIPMENT_WATTS * (len(self.nodes) if kind == "busway" else 1)
            volt_amperes = highest[kind] * wye.site.busways[0].volts + equipment_watts * sqrt(3)
            needed = volt_amperes / self.style.volts / (1 - _LOW_VOLTAGE_RATIO) / CONTINUOUS_RATIO
            if kind == "bank" and self.style.is_delta:
                needed /= sqrt(3)
            return ceil(10 * needed * (1 if kind == weakest else _STRONGER_RATIO)) / 10

        return replace(
            self,
            bank_amperes=amperes("bank"),
            feed_amperes=amperes("feed"),
            busway_amperes=inf if self.busway == "none" else amperes("busway"),
        )

    def with_stronger_breakers(self, other: Cabling) -> Cabling:
        """Return the looser of both bounds for each breaker."""
        return replace(
            self,
            is_strict=self.is_strict and other.is_strict,
            bank_amperes=max(self.bank_amperes, other.bank_amperes),
            feed_amperes=max(self.feed_amperes, other.feed_amperes),
            busway_amperes=max(self.busway_amperes, other.busway_amperes),
            second_feeds={
                rack: max(self.second_feeds.get(rack, ""), other.second_feeds.get(rack, ""))
                for rack in {*self.second_feeds, *other.second_feeds}
            },
        )

    def _rotation(self, rack: str) -> int:
        return (self.variant * int(rack[1:])) % 3

    @property
    def _has_several_busways(self) -> bool:
        return self.busway == "each" and len(self.style.pdus) > 1

    def _outlets(self, name: str) -> list[tuple[str, int]]:
        """Return the PDU of each cord, and its bank or phase, from 1."""
        style = self.style
        rng = random.Random(f"{self.variant}/{name}")
        place_count = style.bank_count or 3
        if name in (SWITCH, PUMP):
            return [(style.pdus[0], rng.randint(1, place_count))]
        cords = range(style.cord_count)
        if style.key == "cords":
            return [(style.pdus[0], cord % place_count + 1) for cord in cords]
        return [(style.pdus[cord % len(style.pdus)], rng.randint(1, place_count)) for cord in cords]

    def worst_case(self) -> WorstCase:
        """Return the physical site, at its lowest voltage and power factor."""
        style = self.style
        phases = DELTA if style.is_delta else WYE
        banks = tuple(
            Bank(connection=phases[index % 3], rating_amperes=self.bank_amperes)
            for index in range(style.bank_count)
        )
        feeds = tuple(
            Feed(
                name=f"{rack}.{pdu}",
                busway=Busway(
                    name=f"{_BUSWAY}.{pdu}" if self._has_several_busways else _BUSWAY,
                    volts=style.volts * (1 - _LOW_VOLTAGE_RATIO),
                    rating_amperes=self.busway_amperes,
                ),
                rating_amperes=self.feed_amperes,
                has_neutral=not style.is_delta,
                banks=banks,
                taps=rotated(self._rotation(rack)),
            )
            for rack in self.nodes
            for pdu in style.pdus
        )
        loads = tuple(
            Load(
                name=f"{rack}/{name}",
                cords=tuple(
                    Cord(f"{rack}.{pdu}", place if banks else phases[place - 1])
                    for pdu, place in self._outlets(name)
                ),
                power_factor=_POWER_FACTOR,
            )
            for rack in self.nodes
            for name in ("n1", "n2", "n3", "n4", SWITCH, PUMP)
        )
        spare_counts = {load.name: min(style.spare_count, len(load.cords) - 1) for load in loads}
        return WorstCase(Site(feeds=feeds, loads=loads), spare_counts)

    def site_text(self) -> str:
        """Return the site file."""
        lines = list[str]()
        for rack in self.nodes:
            lines += (*self._rack_lines(rack), *self._feed_lines(rack))
        if self.busway != "none":
            lines += (f"[domains.{_BUSWAY}]", f"contains = {list(self.nodes)}")
            lines += self._breaker_lines(self.busway_amperes)
            if self._has_several_busways:
                lines.append(f"pdus = {len(self.style.pdus)}")
        return "\n".join(lines)

    def _feed_lines(self, rack: str) -> Iterator[str]:
        """Ask for the most that esnode allows. Only the currents decide whether that is safe."""
        if (form := self.second_feeds.get(rack)) is None:
            return
        (table,) = parse_site("\n".join(self._rack_lines(rack)), "site.toml").values()
        yield f"feeds = {self.meters}"
        yield f"budget = {table.limit_watts}"
        if form == "b":
            yield f"peak = {int(OVERLOAD_RATIO * table.limit_watts)}"

    def _breaker_lines(self, amperes: float) -> Iterator[str]:
        yield (
            f"breaker = {{ amps = {amperes}, volts = {self.style.volts}, phases = 3, "
            f"power_factor = {_POWER_FACTOR}, low_voltage = {_LOW_VOLTAGE_RATIO} }}"
        )
        if self.is_strict:
            yield "peak = 'none'"

    def _rack_lines(self, rack: str) -> Iterator[str]:
        style = self.style
        phases = ["L1-L2", "L2-L3", "L3-L1"] if style.is_delta else ["L1", "L2", "L3"]
        yield f"[racks.{rack}]"
        yield from self._breaker_lines(self.feed_amperes)
        yield f"lines = {list(rotated(self._rotation(rack)))}"
        banks = f"{{ count = {style.bank_count}, amps = {self.bank_amperes}, phases = {phases} }}"
        yield f"banks = {banks if style.bank_count else repr('none')}"
        names = self.nodes[rack]
        if self.variant % 2:
            yield f"static = {{ {SWITCH} = {_SWITCH_WATTS} }}"
            names += (SWITCH,)
        if style.key == "cords":
            yield f"cords = {{ count = {style.cord_count}, may_fail = {style.spare_count} }}"
        elif style.key == "phases":
            for place, phase in enumerate(phases, 1):
                listed = [name for name in names if self._outlets(name) == [("a", place)]]
                yield f"phases.{phase} = {listed}"
        else:
            yield f"pdus = {list(style.pdus)}"
            for name in names:
                outlets = [
                    f"{pdu}.{place if style.bank_count else phases[place - 1]}"
                    for pdu, place in self._outlets(name)
                ]
                may_fail = min(style.spare_count, len(outlets) - 1)
                yield f"plugs.{name} = {{ outlets = {outlets}, may_fail = {may_fail} }}"
