"""What a site states about the wiring of a rack or a busway. `electrical` derives the rest.

A rack's loads are stated in one of two ways. With *cords*, the site says how many each load has,
or where each is plugged in. With *listed* circuits, it names the loads of each phase or bank, and
each of them counts there in full.
"""

from collections import Counter
from collections.abc import Collection
from decimal import Decimal
from enum import StrEnum
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.base.text import counted
from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.ratings import Allowance

CIRCUITS_MAX = 24
"""Listed circuits per rack: two feeds, each with three phases and nine banks."""
NODE_CIRCUITS_MAX = 4
"""The domains inside its rack that can count one node."""
NODE_DOMAINS_MAX = 8
"""A node gossips its account in at most this many domains."""
FEED_CHARACTERS_MAX = 8
BANK_CHARACTERS_MAX = 12
PDUS_MAX = 6
BANKS_MAX = 18
"""Of one PDU."""
CORDS_MAX = 16

LINES = ("l1", "l2", "l3")
PAIRS = ("l1-l2", "l2-l3", "l3-l1")
"""A *phase* is either a line with neutral, or a pair of lines."""


class CircuitKind(StrEnum):
    """The values are stored in operator records, and begin the IDs of power domains."""

    PHASE = "phase"
    BANK = "bank"
    LINE = "line"
    """A phase of a busway."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Circuit:
    """One phase or bank of a PDU, or one line of a busway."""

    kind: CircuitKind
    name: str
    """In lower case, such as ``l1``, ``l1-l2``, ``b3`` or ``3``."""
    feed: str = ""
    """The name of its PDU; empty if the site names none."""
    loads: tuple[str, ...] = ()
    """Of a listed circuit: the sorted names of nodes and static loads, in lower case."""
    breaker: Breaker | None = None
    """None if the circuit is rated by the feed's breaker, or only by its budget."""
    allowance: Allowance = Allowance()
    """The budget and peak that the site states for the circuit, if any."""

    @property
    def group(self) -> tuple[CircuitKind, str]:
        """Every load of the rack is on at least one listed circuit of each group."""
        return self.kind, self.feed

    @property
    def key(self) -> str:
        """Identifies the circuit within its rack or busway, in operator records."""
        return f"{self.kind}:{self.feed}:{self.name}"

    @property
    def label(self) -> str:
        """The name for messages, such as ``phase L1 of feed a``."""
        return circuit_label(self.kind, self.feed, self.name)


def circuit_label(kind: str, feed: str, name: str) -> str:
    """Return the label of a circuit from the parts of its key."""
    name = name if kind == CircuitKind.BANK else name.upper()
    return f"{kind} {name} of feed {feed}" if feed else f"{kind} {name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Banks:
    """The equal banks of each PDU, which are numbered from 1."""

    count: int
    amps: Decimal
    phases: tuple[str, ...] = ()
    """The phase of each bank in turn, repeated as needed; empty if the site does not say."""


NO_BANKS = Banks(count=0, amps=Decimal(0))


class Outlet(NamedTuple):
    """Where one cord is plugged in: a bank or, in a PDU without banks, a phase."""

    pdu: str
    bank: int = 0
    phase: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cords:
    """The power cords of one load. Its working supplies share its draw equally."""

    count: int
    spare_count: int | None = None
    """How many supplies may fail. None means as many as lose power with one of several PDUs."""
    outlets: tuple[Outlet, ...] = ()
    """Empty if the site says only that the cords are on as many circuits as possible."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wiring:
    """The wiring of one rack, or the breaker of a busway. The default states nothing."""

    breaker: Breaker | None = None
    """With several feeds, the breaker of each."""
    is_spread: bool = False
    """Every load draws equally from all three phases."""
    circuits: tuple[Circuit, ...] = ()
    """The listed circuits."""
    pdus: tuple[str, ...] = ()
    """The names of the rack's PDUs, which are alike. For a busway: those with one of their own."""
    banks: Banks | None = None
    cords: Cords | None = None
    """Of every node that `plugs` omits."""
    plugs: tuple[tuple[str, Cords], ...] = ()
    """The loads whose outlets are known, sorted by their names in lower case."""
    lines: tuple[str, ...] = ()
    """The busway's lines for the rack's L1, L2 and L3, or its phase for a single-phase rack."""

    def circuits_of(self, kind: CircuitKind) -> tuple[Circuit, ...]:
        """Return the listed phases or banks."""
        return tuple(circuit for circuit in self.circuits if circuit.kind is kind)

    @property
    def has_cords(self) -> bool:
        """Whether the loads are stated by their cords."""
        return self.cords is not None or bool(self.plugs)

    @property
    def bank_count(self) -> int:
        """The number of equal banks in each PDU."""
        return 0 if self.banks is None else self.banks.count

    @property
    def may_need_domains(self) -> bool:
        """Whether some circuit could need a budget besides the rack's."""
        return bool(self.circuits or self.has_cords or self.bank_count)

    @property
    def states_phases(self) -> bool:
        """Whether the site has said how the loads are divided among the phases."""
        return self.is_spread or self.has_cords or bool(self.circuits_of(CircuitKind.PHASE))

    @property
    def states_banks(self) -> bool:
        """Whether the site has stated the banks, or that there are none.

        A PDU with one breaker on each phase has no others.
        """
        phases = self.circuits_of(CircuitKind.PHASE)
        has_phase_breakers = bool(phases) and all(phase.breaker for phase in phases)
        return (
            self.banks is not None or bool(self.circuits_of(CircuitKind.BANK)) or has_phase_breakers
        )

    @property
    def listed_names(self) -> list[str]:
        """The sorted names of all loads that the wiring places."""
        listed = {load for circuit in self.circuits for load in circuit.loads}
        return sorted(listed.union(name for name, _ in self.plugs))

    def summary(self) -> str:
        """Describe the wiring in a few words."""
        parts = []
        if breaker := self.breaker:
            phases = "three-phase" if breaker.phases == 3 else "single-phase"
            parts.append(f"{breaker.amps:f} A, {breaker.volts:f} V, {phases}")
        if self.pdus:
            parts.append(f"PDUs {', '.join(self.pdus)}")
        if self.is_spread:
            parts.append("every load on all phases")
        counts = Counter(circuit.kind for circuit in self.circuits)
        parts += (counted(count, kind) for kind, count in counts.items())
        if self.banks == NO_BANKS:
            parts.append("no banks")
        elif self.banks is not None:
            parts.append(f"{counted(self.banks.count, 'bank')} of {self.banks.amps:f} A")
        if self.cords is not None:
            parts.append(f"{counted(self.cords.count, 'cord')} in a node")
        if self.plugs:
            parts.append(f"outlets of {counted(len(self.plugs), 'load')}")
        if self.lines:
            parts.append(f"on the busway's {', '.join(self.lines).upper()}")
        return "; ".join(parts) or "not stated"

    def plugged_cords(self, names: Collection[str]) -> Cords | None:
        """Return the cords of a load that `plugs` lists under any of its names."""
        folded = {name.casefold() for name in names}
        return next((cords for name, cords in self.plugs if name in folded), None)

    def is_unlisted(self, names: Collection[str]) -> bool:
        """Whether the wiring lists loads, but omits this one somewhere."""
        is_unplugged = bool(self.plugs) and self.plugged_cords(names) is None
        return is_unplugged or bool(self.unlisted_groups(names))

    def unlisted_groups(self, names: Collection[str]) -> set[tuple[CircuitKind, str]]:
        """Return the groups in which no circuit lists a load under any of its names."""
        groups = {circuit.group for circuit in self.circuits}
        return groups - {circuit.group for circuit in self._listing(names)}

    def circuits_counting(self, names: Collection[str]) -> list[Circuit]:
        """Return the listed circuits that count the whole draw of a load.

        A load that no circuit of a group lists could be plugged into any of them, so all count it.
        """
        listing = self._listing(names)
        unlisted = self.unlisted_groups(names)
        return [
            circuit for circuit in self.circuits if circuit in listing or circuit.group in unlisted
        ]

    def _listing(self, names: Collection[str]) -> list[Circuit]:
        """Return the circuits that list a load under any of its names."""
        folded = {name.casefold() for name in names}
        return [circuit for circuit in self.circuits if not folded.isdisjoint(circuit.loads)]
