"""What the operator has ordered and what has really happened. No agent contributes to it."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from simulations.life.circuits import Circuits


@dataclass(frozen=True, slots=True, kw_only=True)
class Budget:
    """A rack's budget from one command until the next. Infinite watts mean no budget."""

    watts: float = inf
    peak_watts: float | None = None
    signed_seconds: float = -inf

    @property
    def caps_watts(self) -> float:
        """What the caps may total, including the margin."""
        return self.peak_watts or self.watts


@dataclass(frozen=True, slots=True, kw_only=True)
class StaticCap:
    """The cap of each node of a rack under a freeze, from one command until the next."""

    watts: float = inf
    """Above the node's floor. Infinite unless the rack is frozen and has a budget."""
    is_frozen: bool = False
    signed_seconds: float = -inf


@dataclass(slots=True, kw_only=True)
class Limit:
    """A temporary limit."""

    id: str
    rack: str
    key: str
    watts: int
    is_mean: bool = False
    signed_seconds: float
    end_seconds: float


@dataclass(slots=True, kw_only=True)
class Job:
    """A submitted job."""

    limit_watts: int | None
    may_restart: bool = True
    time_limit_seconds: float = inf
    is_pinned: bool = False
    """It runs only on the server that it was submitted to."""
    has_predecessor: bool = False
    """It fails without a start unless another job succeeds."""
    has_finished: bool = False
    has_failed: bool = False
    is_stop_requested: bool = False
    stopped_seconds: float = inf
    """When its user's stop took effect."""
    must_stay_stopped: bool = False
    """It was stopped on a server that was then destroyed, and had time for a backup."""
    ended_on: str = ""
    """The server on which it finished, or on which its user stopped it."""
    ended_seconds: float = inf
    is_excused: bool = False
    """It may have been lost with a server, and need not finish."""
    is_held: bool = False
    """It has crashed too often, and waits for its user."""

    @property
    def is_due(self) -> bool:
        """Whether it has yet to finish."""
        return not (self.ended_on or self.is_excused or self.is_held)


@dataclass(slots=True, kw_only=True)
class Expectations:
    """The model that the checks compare the hardware with."""

    budgets: dict[str, list[Budget]] = field(default_factory=dict)
    """By rack, oldest first."""
    frozen: set[str] = field(default_factory=set)
    """The racks that are frozen once the running command has signed."""
    static_caps: dict[str, list[StaticCap]] = field(default_factory=dict)
    """By rack, oldest first."""
    limits: list[Limit] = field(default_factory=list)
    phases: list[Circuits] = field(default_factory=list)
    """From a `site apply` that states them until the next command that may change the wiring."""
    installed: set[tuple[str, str]] = field(default_factory=set)
    """The rack and slot of each load that a `power slot add` has made room for."""
    fallback_seconds: dict[str, float] = field(default_factory=dict)
    """By rack: when its fallback last changed."""
    feed_lost_seconds: dict[str, float] = field(default_factory=dict)
    """By rack: since when its meters show that a feed is lost."""
    jobs: dict[str, Job] = field(default_factory=dict)
    policies: dict[str, tuple[int, float]] = field(default_factory=dict)
    """By server: the limit that its policy sets, and when the policy was applied."""
    drained: set[str] = field(default_factory=set)
    drained_gpus: dict[str, bool] = field(default_factory=dict)
    """By UUID: whether the GPU must stay closed now. Its server is also in `drained`."""
    undrained_seconds: float = 0.0
    """When the last drain ended. A drained node accepts no backup."""
    needs_reset: set[str] = field(default_factory=set)
    """The domains in which a ledger was lost, or a reset was interrupted."""
    has_lost_ledger: bool = False
    """Such a node is also quarantined in the domains that it joins before the reset."""
    informed_seconds: dict[str, float] = field(default_factory=dict)
    """By server: it must know of everything that happened until then, and have acted on it."""
    all_informed_seconds: float = -inf
    """The same for all servers together, so each has also seen the others act."""
    lifted_site_limits: set[str] = field(default_factory=set)
    """The servers whose GPUs may exceed the site's own limits."""
    member_since: dict[str, dict[bytes, float]] = field(default_factory=dict)
    """By domain and node ID: when the node's present membership was signed."""

    def note_members(self, domain: str, node_ids: Iterable[bytes], now: float) -> None:
        """Record a domain's present members."""
        before = self.member_since.get(domain, {})
        self.member_since[domain] = {node_id: before.get(node_id, now) for node_id in node_ids}

    def budget(self, rack: str) -> Budget:
        """Return a rack's latest budget."""
        return self.budgets_since(rack, inf)[-1]

    def budgets_since(self, rack: str, seconds: float) -> list[Budget]:
        """Return the budget of that time and all later ones."""
        return _since([Budget(), *self.budgets.get(rack, ())], seconds)

    def static_caps_since(self, rack: str, seconds: float) -> list[StaticCap]:
        """Return the static cap of that time and all later ones."""
        return _since([StaticCap(), *self.static_caps.get(rack, ())], seconds)

    def informed(self, name: str) -> float:
        """Return `informed_seconds` of a server."""
        return self.informed_seconds.get(name, -inf)


def _since[Signed: (Budget, StaticCap)](history: list[Signed], seconds: float) -> list[Signed]:
    start = max(index for index, entry in enumerate(history) if entry.signed_seconds <= seconds)
    return history[start:]
