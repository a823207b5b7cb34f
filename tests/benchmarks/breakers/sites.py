"""Generates the physical wiring of sites from the catalog. It imports nothing from esnode."""

import random
from dataclasses import dataclass, replace
from itertools import cycle, islice, permutations
from math import inf

from simulations.phasors import wiring
from simulations.phasors.catalog import PDUS, SERVERS, PduModel
from simulations.phasors.failures import WorstCase
from simulations.phasors.wiring import DELTA, LINES, WYE, Bank, Busway, Cord

FLOOR_RATIO = 0.25
"""A server's draw at its lowest limits, as a fraction of its maximum draw."""
_NODES_MAX = 8
_DGX = SERVERS["NVIDIA DGX H100"]
_SINGLE_PHASE_230 = PduModel(
    name="single-phase 32 A",
    volts=400,
    rating_amperes=32,
    has_neutral=True,
    line_count=1,
    banks=(Bank(connection=WYE[0], rating_amperes=16),) * 2,
    source="",
    assumed="everything: the catalog has no PDU between one line and neutral",
)
PDU_MODELS = (*PDUS.values(), _SINGLE_PHASE_230)


@dataclass(frozen=True, kw_only=True)
class Load:
    name: str
    kind: str
    """The load's kind: ``node``, ``static``, or ``reserved`` for a server that has yet to join."""
    floor_watts: int
    outlets: tuple[tuple[str, int], ...]
    """The PDU of each cord, and the index of its place in `Rack.places`."""
    spare_count: int = 0
    is_listed: bool = True


@dataclass(frozen=True, kw_only=True)
class Rack:
    name: str
    model: PduModel
    pdus: str
    """The names of the rack's PDUs, one letter each."""
    statement: str
    """How the site file states the wiring: ``cords``, ``plugs``, ``in turn``, ``lists`` or
    ``spread``.
    """
    taps: tuple[str, ...] = LINES
    has_wye_outlets: bool = False
    """Whether the PDU's outlets are wired from line to neutral.

    Without banks, a 208 V PDU with a neutral can have such outlets of 120 V.
    """
    cords: tuple[int, int] | None = None
    """The numbers of cords and of spare cords that the site file's key `cords` states."""
    loads: tuple[Load, ...] = ()
    omitted: frozenset[str] = frozenset()
    """The keys that the site file omits: ``banks``, ``cords`` or ``lines``."""

    @property
    def places(self):
        """The pair of conductors that feeds each PDU bank or, without banks, each phase."""
        if self.model.banks:
            return [bank.connection for bank in self.model.banks]
        if self.model.line_count < 3:
            return [(WYE if self.model.line_count == 1 else DELTA)[0]]
        return DELTA if self.model.volts < 250 and not self.has_wye_outlets else WYE


@dataclass(frozen=True, kw_only=True)
class Site:
    racks: tuple[Rack, ...]
    busway_amperes: float = inf
    has_busway_for_each_pdu: bool = False
    power_factor: float = 1.0
    is_leading: bool = False
    low_voltage_ratio: float = 0.0
    is_busway_derated: bool = True
    """Whether the busway's table in the site file states the same power factor and low voltage as
    the racks' tables.
    """

    def worst_case(self, *, may_fail=True):
        """Return a calculator for the site's worst-case breaker currents, at its lowest voltage."""
        volts = self.racks[0].model.volts * (1 - self.low_voltage_ratio)
        feeds = []
        for rack in self.racks:
            for pdu in rack.pdus:
                name = f"row.{pdu}" if self.has_busway_for_each_pdu else "row"
                busway = Busway(name=name, volts=volts, rating_amperes=self.busway_amperes)
                feed = rack.model.feed(f"{rack.name}.{pdu}", busway)
                feeds.append(replace(feed, taps=rack.taps[: rack.model.line_count]))
        loads = tuple(
            wiring.Load(
                name=load.name,
                cords=tuple(
                    Cord(
                        f"{rack.name}.{pdu}", place + 1 if rack.model.banks else rack.places[place]
                    )
                    for pdu, place in load.outlets
                ),
                power_factor=self.power_factor,
                is_leading=self.is_leading,
            )
            for rack in self.racks
            for load in rack.loads
        )
        spare_counts = {load.name: load.spare_count for rack in self.racks for load in rack.loads}
        return WorstCase(
            wiring.Site(feeds=tuple(feeds), loads=loads), spare_counts if may_fail else {}
        )


def generate(seed):
    """Return one to three racks of one voltage. Most sites have a busway with a breaker."""
    rng = random.Random(seed)
    volts = rng.choice((208, 208, 400, 400, 415))
    models = [model for model in PDU_MODELS if model.volts == volts]
    pdus = rng.choice(("a", "a", "ab", "ab", "abc"))
    has_busway = rng.random() < 0.7
    has_busway_for_each_pdu = has_busway and len(pdus) > 1 and rng.random() < 0.5
    racks = tuple(
        _rack(rng, f"r{number}", rng.choice(models), pdus if rng.random() < 0.85 else pdus[0])
        for number in range(1, 1 + (rng.randint(1, 3) if has_busway else 1))
    )
    amperes = rng.uniform(0.6, 1.2) * sum(rack.model.rating_amperes for rack in racks)
    return Site(
        racks=racks,
        busway_amperes=round(amperes) if has_busway else inf,
        has_busway_for_each_pdu=has_busway_for_each_pdu,
        power_factor=rng.choice((1.0, 0.98, 0.9)),
        is_leading=rng.random() < 0.3,
        low_voltage_ratio=rng.choice((0.0, 0.05, 0.1)),
        is_busway_derated=rng.random() < 0.8,
    )


def _rack(rng, name, model, pdus):
    statements = ["cords", "plugs", "plugs", "in turn", "lists"]
    statement = rng.choice(statements + ["spread"] * (model.line_count == 3 and len(pdus) == 1))
    if rng.random() < 0.2:
        model = replace(model, banks=())
    if model.line_count < 3 and not model.banks and len(pdus) == 1:
        statement = "cords"
    if statement == "lists" and (len(pdus) == 3 or model.line_count < 3):
        pdus = pdus[0]
    rack = Rack(
        name=name,
        model=model,
        pdus=pdus,
        statement=statement,
        taps=rng.choice(list(permutations(LINES))),
        has_wye_outlets=model.has_neutral and statement in ("plugs", "lists"),
        omitted=frozenset(key for key in ("banks", "cords", "lines") if rng.random() < 0.05),
    )

    fitting = [server for server in SERVERS.values() if _can_be_stated(rack, server)]
    server = _DGX if len(pdus) == 3 and rng.random() < 0.5 else rng.choice(fitting)
    if statement in ("cords", "in turn") or (statement == "plugs" and rng.random() < 0.5):
        rack = replace(rack, cords=(server.cord_count, server.cord_count - server.needed_count))
    room_watts = 0.2 * model.volts * model.rating_amperes * min(model.line_count, 2) ** 0.8
    count = min(_NODES_MAX, max(1, round(room_watts / (FLOOR_RATIO * server.max_watts))))
    is_mixed = statement in ("plugs", "lists") and rng.random() < 0.5
    kinds = ["node"] * rng.randint((count + 1) // 2, count) + ["reserved"] * rng.choice(
        (0, 0, 0, 1, 2)
    )
    loads = [
        _server(rng, rack, index, kind, rng.choice(fitting) if is_mixed else server)
        for index, kind in enumerate(kinds)
    ]
    loads += (_static_load(rng, rack, number) for number in range(rng.choice((0, 0, 1, 2))))
    return replace(rack, loads=tuple(loads))


def _can_be_stated(rack, server):
    if rack.statement == "lists":
        return server.cord_count <= 2
    if rack.statement == "spread":
        return server.cord_count == 6
    return rack.statement != "in turn" or server.cord_count % len(rack.pdus) == 0


def _server(rng, rack, index, kind, model):
    count = model.cord_count
    spare_count = 0 if rack.statement == "spread" else count - model.needed_count
    is_listed = rack.statement not in ("cords", "spread")
    may_be_unlisted = rack.statement == "plugs" or (
        rack.statement == "lists" and not rack.model.banks
    )
    if index and may_be_unlisted and rng.random() < (0.1 if kind == "node" else 0.5):
        is_listed = False
    if rack.statement == "in turn":
        outlets = outlets_in_turn(rack, index, count)
    elif not is_listed and rack.cords:
        count, spare_count = rack.cords
        outlets = _spread_outlets(rng, rack, count)
    elif rack.statement == "spread" or rng.random() < 0.5:
        outlets = _spread_outlets(rng, rack, count)
    else:
        outlets = _any_outlets(rng, rack, count)
    return Load(
        name=f"{rack.name}-n{index + 1}",
        kind=kind,
        floor_watts=round(FLOOR_RATIO * model.max_watts),
        outlets=outlets,
        spare_count=spare_count,
        is_listed=is_listed,
    )


def _static_load(rng, rack, number):
    is_spread = rack.statement == "spread"
    count = rng.choice((1, 2))
    return Load(
        name=f"{rack.name}-switch{number + 1}",
        kind="static",
        floor_watts=rng.choice((150, 400)),
        outlets=_spread_outlets(rng, rack, 3) if is_spread else _any_outlets(rng, rack, count),
        spare_count=0 if is_spread else count - 1,
        is_listed=rack.statement not in ("cords", "spread") and rng.random() < 0.7,
    )


def outlets_in_turn(rack, index, count):
    """Return the outlets of a server that takes the next free bank or phase of every PDU."""
    each = count // len(rack.pdus)
    places = range(index * each, (index + 1) * each)
    return tuple((pdu, place % len(rack.places)) for pdu in rack.pdus for place in places)


def _any_outlets(rng, rack, count):
    pdus = islice(cycle(rng.sample(rack.pdus, len(rack.pdus))), count)
    return tuple((pdu, rng.randrange(len(rack.places))) for pdu in pdus)


def _spread_outlets(rng, rack, count):
    """Return outlets that use as many PDUs as possible, then phases, then banks."""

    def spread_places():
        by_phase = {}
        for place in rng.sample(range(len(rack.places)), len(rack.places)):
            by_phase.setdefault(rack.places[place], []).append(place)
        return cycle(place for turn in zip(*by_phase.values(), strict=True) for place in turn)

    places = {pdu: spread_places() for pdu in rack.pdus}
    pdus = islice(cycle(rng.sample(rack.pdus, len(rack.pdus))), count)
    return tuple((pdu, next(places[pdu])) for pdu in pdus)
