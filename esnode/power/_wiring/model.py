"""What a site states about a rack's wiring, and which circuits count each load.

A *load* is a node, or equipment with a fixed draw such as a switch. A *circuit* is a phase or PDU
bank, and gets a power budget of its own. A circuit *counts* a load if the load's draw is charged to
that budget.
"""

from collections import Counter
from collections.abc import Collection
from enum import StrEnum

from cluster.base.structs import dataclass
from esnode.power._wiring.ratings import Allowance, Rating, phase_rating, rating_of
from esnode.power.admin.breakers import Breaker

CIRCUITS_MAX = 24
"""Per rack: two feeds, each with three phases and nine banks."""
NODE_CIRCUITS_MAX = 4
"""A phase and a bank on each of two feeds. A node gossips its account in at most eight domains,
which leaves four for its rack and those above."""
FEED_CHARACTERS_MAX = 8
BANK_CHARACTERS_MAX = 12


class CircuitKind(StrEnum):
    """The values are stored in operator records, and begin the IDs of power domains."""

    PHASE = "phase"
    BANK = "bank"


@dataclass(frozen=True, slots=True, kw_only=True)
class Circuit:
    """One phase, pair of phases or PDU bank."""

    kind: CircuitKind
    name: str
    """In lower case, such as ``l1``, ``l1-l2`` or ``b3``."""
    feed: str = ""
    """Empty unless the rack's feeds are wired differently."""
    loads: tuple[str, ...] = ()
    """The sorted names of nodes and static loads, in lower case."""
    breaker: Breaker | None = None
    """None if the circuit is rated by the rack's breaker, or only by its budget."""
    allowance: Allowance = Allowance()
    """The budget and peak that the site states for the circuit, if any."""

    @property
    def group(self) -> tuple[CircuitKind, str]:
        """Every load of the rack is on at least one circuit of each group."""
        return self.kind, self.feed

    @property
    def label(self) -> str:
        """The name for messages, such as ``phase L1 of feed a``."""
        name = self.name.upper() if self.kind is CircuitKind.PHASE else self.name
        return f"{self.kind} {name} of feed {self.feed}" if self.feed else f"{self.kind} {name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wiring:
    """The wiring of one rack. The default states nothing."""

    breaker: Breaker | None = None
    """With redundant feeds, the breaker of one feed."""
    is_spread: bool = False
    """Every load draws equally from all three phases."""
    circuits: tuple[Circuit, ...] = ()

    def circuits_of(self, kind: CircuitKind) -> tuple[Circuit, ...]:
        """Return the phases or the banks."""
        return tuple(circuit for circuit in self.circuits if circuit.kind is kind)

    @property
    def states_phases(self) -> bool:
        """Whether the site has said how the loads are divided among the phases."""
        return self.is_spread or bool(self.circuits_of(CircuitKind.PHASE))

    def summary(self) -> str:
        """Describe the wiring in a few words."""
        parts = []
        if breaker := self.breaker:
            phases = "three-phase" if breaker.phases == 3 else "single-phase"
            parts.append(f"{breaker.amps:f} A, {breaker.volts:f} V, {phases}")
        if self.is_spread:
            parts.append("every load on all phases")
        counts = Counter(circuit.kind for circuit in self.circuits)
        for kind, count in counts.items():
            parts.append(f"{count} {kind}s" if count > 1 else f"1 {kind}")
        return "; ".join(parts) or "not stated"

    def rating(self, circuit: Circuit) -> Rating | None:
        """Return what a circuit's breaker carries; None if no breaker is stated for it."""
        if circuit.breaker is not None:
            return rating_of(circuit.breaker)
        if circuit.kind is CircuitKind.PHASE and self.breaker is not None:
            return phase_rating(self.breaker)
        return None

    def unlisted_groups(self, names: Collection[str]) -> set[tuple[CircuitKind, str]]:
        """Return the groups in which no circuit lists a load under any of its names."""
        groups = {circuit.group for circuit in self.circuits}
        return groups - {circuit.group for circuit in self._listing(names)}

    def circuits_counting(self, names: Collection[str]) -> list[Circuit]:
        """Return the circuits that count the whole draw of a load.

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
