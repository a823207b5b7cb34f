"""How a site is physically wired: busways, feeds, banks, and the cords of its loads.

A *busway* has three lines and a neutral. A *feed* is one PDU on a busway, and a *bank* is a group
of its outlets behind one breaker. A *load* is a server or other equipment, with one cord for each
power supply. Lines and banks have the names and numbers on the PDU; supplies count from 0.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

Line = Literal["l1", "l2", "l3"]
Conductor = Literal["l1", "l2", "l3", "n"]
Connection = tuple[Conductor, Conductor]

LINES: tuple[Line, ...] = ("l1", "l2", "l3")
WYE: tuple[Connection, ...] = (("l1", "n"), ("l2", "n"), ("l3", "n"))
DELTA: tuple[Connection, ...] = (("l1", "l2"), ("l2", "l3"), ("l3", "l1"))


class Breaker(NamedTuple):
    """A bank's breaker, or one pole of the breaker of a feed or busway."""

    device: str
    """The name of the feed or busway."""
    circuit: str
    """``l1`` to ``l3``, or ``bank1`` and so on."""


def bank_breaker(feed: str, number: int) -> Breaker:
    """Return the breaker of a feed's bank."""
    return Breaker(feed, f"bank{number}")


def rotated(steps: int) -> tuple[Line, ...]:
    """Return `Feed.taps` for a rotation of phases. One step puts the feed's L1 on L2."""
    return tuple(LINES[(index + steps) % len(LINES)] for index in range(len(LINES)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Busway:
    """A three-phase source. Without a rating, it stands for a supply that limits nothing."""

    name: str
    volts: float
    """The actual voltage between two lines, which may be below the nominal one."""
    rating_amperes: float = math.inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Bank:
    """Outlets behind one breaker."""

    connection: Connection
    rating_amperes: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Feed:
    """One PDU and the breaker of its input."""

    name: str
    busway: Busway
    rating_amperes: float
    has_neutral: bool
    """True for a wye input, and false for a delta input."""
    banks: tuple[Bank, ...] = ()
    taps: tuple[Line, ...] = LINES
    """The busway's lines that the feed's L1, L2 and L3 are attached to.

    A single-phase PDU has one line and a neutral, or two lines.
    """
    is_failed: bool = False

    def __post_init__(self) -> None:
        if len(set(self.taps)) != len(self.taps):
            raise ValueError(f"feed {self.name} is attached twice to one line of its busway")
        for bank in self.banks:
            self.check(bank.connection)

    @property
    def lines(self) -> tuple[Line, ...]:
        """The feed's own lines."""
        return LINES[: len(self.taps)]

    def check(self, connection: Connection) -> None:
        """Raise `ValueError` unless the feed has both conductors."""
        conductors = {*self.lines, "n"} if self.has_neutral else {*self.lines}
        if len(conductors.intersection(connection)) != len(connection):
            raise ValueError(f"feed {self.name} has no connection {'-'.join(connection)}")

    def connection_of(self, outlet: int | Connection) -> Connection:
        """Return the conductors of a `Cord.outlet`."""
        if not isinstance(outlet, int):
            self.check(outlet)
            return outlet
        if not 1 <= outlet <= len(self.banks):
            raise ValueError(f"feed {self.name} has no bank {outlet}")
        return self.banks[outlet - 1].connection


class Cord(NamedTuple):
    """Where one power supply is plugged in."""

    feed: str
    outlet: int | Connection
    """A bank's number from 1, or the conductors of an outlet without a bank breaker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """A server or static load. Its working supplies share its draw equally."""

    name: str
    cords: tuple[Cord, ...]
    static_watts: float | None = None
    """The constant draw of equipment such as a switch; None for a server."""
    power_factor: float = 1.0
    is_leading: bool = False
    """Whether the current leads the voltage. The power factor is taken as a phase shift."""
    failed_supplies: frozenset[int] = frozenset()
    """Indices into `cords`."""

    def __post_init__(self) -> None:
        if not 0 < self.power_factor <= 1:
            raise ValueError(f"the power factor of {self.name} must be above 0 and at most 1")
        if not self.cords:
            raise ValueError(f"{self.name} has no cord")
        if unknown := self.failed_supplies.difference(range(len(self.cords))):
            raise ValueError(f"{self.name} has no supply {min(unknown)}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """Feeds and their loads. A change returns a new site."""

    feeds: tuple[Feed, ...]
    loads: tuple[Load, ...]

    def __post_init__(self) -> None:
        devices = [*(busway.name for busway in self.busways), *(feed.name for feed in self.feeds)]
        for names in (devices, [load.name for load in self.loads]):
            if len(set(names)) != len(names):
                raise ValueError(f"{max(names, key=names.count)} is defined twice")
        for load in self.loads:
            for cord in load.cords:
                self.feed(cord.feed).connection_of(cord.outlet)

    @property
    def busways(self) -> tuple[Busway, ...]:
        """The busways that have a feed."""
        return tuple(dict.fromkeys(feed.busway for feed in self.feeds))

    def feed(self, name: str) -> Feed:
        """Return the feed with this name."""
        for feed in self.feeds:
            if feed.name == name:
                return feed
        raise ValueError(f"the site has no feed {name}")

    def load(self, name: str) -> Load:
        """Return the load with this name."""
        for load in self.loads:
            if load.name == name:
                return load
        raise ValueError(f"the site has no load {name}")

    def ratings_amperes(self) -> dict[Breaker, float]:
        """Return every breaker's rating as printed on it, without any derating."""
        return dict(self._ratings())

    def _ratings(self) -> Iterator[tuple[Breaker, float]]:
        for busway in self.busways:
            for line in LINES:
                yield Breaker(busway.name, line), busway.rating_amperes
        for feed in self.feeds:
            for line in feed.lines:
                yield Breaker(feed.name, line), feed.rating_amperes
            for number, bank in enumerate(feed.banks, start=1):
                yield bank_breaker(feed.name, number), bank.rating_amperes

    def with_load(self, load: Load) -> Site:
        """Add a load, or replace the load that has its name."""
        loads = {known.name: known for known in (*self.loads, load)}
        return replace(self, loads=tuple(loads.values()))

    def with_failed_supply(self, name: str, supply: int, *, is_failed: bool = True) -> Site:
        """Fail or repair one power supply of a load."""
        load = self.load(name)
        failed = load.failed_supplies | {supply} if is_failed else load.failed_supplies - {supply}
        return self.with_load(replace(load, failed_supplies=failed))

    def with_moved_cord(self, name: str, supply: int, cord: Cord) -> Site:
        """Plug one power supply of a load into another outlet."""
        load = self.load(name)
        cords = list(load.cords)
        cords[supply] = cord
        return self.with_load(replace(load, cords=tuple(cords)))

    def with_failed_feed(self, name: str, *, is_failed: bool = True) -> Site:
        """Switch a feed off, or on again."""
        changed = replace(self.feed(name), is_failed=is_failed)
        feeds = tuple(changed if feed.name == name else feed for feed in self.feeds)
        return replace(self, feeds=feeds)
