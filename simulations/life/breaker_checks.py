"""Checks the current of every breaker, after the worst failures of supplies that are allowed.

The currents follow from where the loads are plugged in, whatever the ledgers list.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf

from esnode.power.node.view import rack_power_of
from simulations.life.cabling import PUMP, SWITCH
from simulations.life.circuits import Circuits
from simulations.life.cluster import SPARE, Cluster
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.hardware import MODEL
from simulations.life.server import Server
from simulations.phasors.wiring import Breaker

SPARE_SLOT = f"s-{SPARE}"
_VERDICT_SECONDS = 8.0
"""A verdict may lag behind the hardware for this long."""


class BreakerChecks:
    """Fails the run if a breaker is overloaded although esnode has claimed to protect it."""

    def __init__(
        self,
        life: Cluster,
        is_capped: Callable[[Server], bool],
        has_lost_feed: Callable[[str], bool],
    ) -> None:
        self._has_lost_feed = has_lost_feed
        self._life = life
        self._is_capped = is_capped
        self._last_checked: object = None
        self._false_since: dict[object, float] = {}

    def check_limits(self) -> None:
        """After a successful `site apply`, the limits of the capped servers fit every breaker."""
        life = self._life
        for circuits in filter(self._is_due, life.expected.phases):
            watts = possible_draws(life, circuits, self._is_capped)
            for name in self._unreserved_replacements():
                watts.pop(name, None)
            racks = circuits.cabling.second_feeds if circuits.cabling else ()
            # A running apply may be removing the fallback, or raising the ratings.
            restored = [] if circuits.outlasts else list(filter(self._has_lost_feed, racks))
            if (circuits, watts, restored) != self._last_checked:
                self._last_checked = circuits, watts, restored
                for problem in overloads(circuits, watts, circuits.caps_ratio, restored).values():
                    life.fail("bound", problem)

    def _unreserved_replacements(self) -> Iterator[str]:
        """Yield the nodes at their floors that have a slot, although no circuit has admitted them.

        Such a floor is an unlisted load, which no agent can prevent. `check_verdicts` counts it.
        """
        life = self._life
        if not life.destroyed:
            return
        for server in life.servers.values():
            is_at_floor = max(map(limit_watts, server.hardware.gpus)) <= MODEL.limit_min_watts
            if is_at_floor and not any(life.has_slot(server, one) for one in life.circuits):
                yield f"{server.rack}/{server.name}"

    def _is_due(self, circuits: Circuits) -> bool:
        expected = self._life.expected
        if is_raised(self._life, circuits):
            return False
        racks = {load.name.partition("/")[0] for load in circuits.worst_case.site.loads}
        return circuits.applied_seconds < inf and all(
            expected.informed(server.name) >= circuits.applied_seconds
            for server in self._life.servers.values()
            if server.is_powered and server.rack in racks
        )

    def check_verdicts(self) -> None:
        """However an apply has ended, no status claims more than is true."""
        life = self._life
        false_claims = {
            subject: problem
            for circuits in life.expected.phases
            for subject, racks, problem in self._problems(circuits)
            if all(map(self._is_reported_protected, racks))
        }
        self._false_since = {key: self._false_since.get(key, life.now) for key in false_claims}
        for subject, problem in false_claims.items():
            if life.now - self._false_since[subject] >= _VERDICT_SECONDS:
                life.fail("true-grade", f"the status has grade A and no fault, but {problem}")

    def _problems(self, circuits: Circuits) -> Iterator[tuple[object, Collection[str], str]]:
        """Yield each problem's subject, the racks of which one must report it, and its text."""
        if circuits.cabling is None:
            return
        if circuits.next_step:
            yield "site file", circuits.cabling.nodes, f"the apply has yet to {circuits.next_step}"
        watts = possible_draws(self._life, circuits, self._life.has_slot)
        for breaker, problem in overloads(circuits, watts, 1.0).items():
            racks = {name.partition("/")[0] for name in circuits.worst_case.loads_on(breaker)}
            yield breaker, racks, problem

    def _is_reported_protected(self, rack: str) -> bool:
        life = self._life
        servers = filter(life.is_current, life.rack(rack))
        views = (rack_power_of(server.agent.power) for server in servers if server.agent)
        return any(
            view.grade == "A" and not any(one.is_fault for one in view.unmet) for view in views
        )


def is_raised(life: Cluster, circuits: Circuits) -> bool:
    """Whether a later command has raised one of the applied budgets, or has given it a peak."""
    return any(
        budget.watts > watts or (budget.peak_watts or 0) > (peak_watts or 0)
        for domain, (watts, peak_watts) in circuits.budgets.items()
        for budget in life.expected.budgets_since(domain, circuits.applied_seconds)
    )


def possible_draws(
    life: Cluster, circuits: Circuits, is_counted: Callable[[Server], bool]
) -> dict[str, float]:
    """Return the watts of each load by RACK/NAME: by its limits, or else at its lowest limits."""
    watts = {}
    for server in life.servers.values():
        name = f"{server.rack}/{server.name}"
        if server.is_powered and is_counted(server):
            watts[name] = wall_watts(map(limit_watts, server.hardware.gpus))
        elif circuits.cabling and life.has_slot(server):
            watts[name] = _lowest_watts(server)
    if circuits.cabling is None:
        return watts

    for rack in circuits.cabling.nodes:
        for slot in config.slots if (config := life.config(rack)) else ():
            is_installed = (rack, slot.name) in life.expected.installed
            if slot.name == SWITCH or (slot.name == PUMP and is_installed):
                watts[f"{rack}/{slot.name}"] = slot.floor_watts
            # The name of a lost server can stand for the reserved slot.
            elif slot.name == SPARE_SLOT and is_installed and not life.destroyed:
                watts.setdefault(f"{rack}/{SPARE}", _lowest_watts(life.rack(rack)[0]))
    return watts


def _lowest_watts(server: Server) -> float:
    return wall_watts([MODEL.limit_min_watts] * len(server.hardware.gpus))


def overloads(
    circuits: Circuits, watts: Mapping[str, float], ratio: float, restored: Collection[str] = ()
) -> dict[Breaker, str]:
    """Describe each breaker whose current can exceed this part of its rating.

    A rack that uses its second feed may exceed that as stated, unless its ratings are `restored`.
    """
    worst_case = circuits.worst_case
    problems = {}
    for breaker, rating in worst_case.ratings_amperes.items():
        allowed = ratio * rating
        if circuits.cabling is not None:
            allowed *= circuits.cabling.overload_ratio(breaker, restored)
        if (amperes := worst_case.amperes(breaker, watts)) > allowed:
            problems[breaker] = f"{' '.join(breaker)} may carry {amperes:.2f} A of {allowed:.2f} A"
    return problems
