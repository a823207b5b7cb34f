"""What rack power has at hand on this machine, and the words that its parts use for it.

Its own file so that the life of a governed node and the comings and goings of its cluster are two
files that share these. It must not know either.
"""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import field

import structlog

from cluster.base.structs import dataclass
from esnode.power.audit import PowerAudit
from esnode.power.cap_writer import PowerHardware
from esnode.power.demand_estimator import Wishes
from esnode.power.gate import Gate
from esnode.power.ledger_store import PowerLogs
from esnode.power.rack_state import Heard

log = structlog.get_logger("esnode.power")

ALARMS_MAX = 50
SHOWN_SECONDS = 3600.0
"""For what has happened and is over: operators who look an hour later have the audit."""
STANDING_SECONDS = 5.0
"""For what goes on: whoever sees it says so again each second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerTerms:
    """What the operator of this machine chose."""

    settle_seconds: float
    priority: int = 1
    limit_watts: int | None = None
    static_reason: str = ""
    """Why this node never trades; empty where it may."""
    is_observing: bool = False


@dataclass(slots=True, kw_only=True, eq=False)
class Means:
    """Everything that outlives one life of the cluster's part."""

    terms: PowerTerms
    gate: Gate
    logs: PowerLogs
    audit: PowerAudit
    clock: Callable[[], float]
    rng: random.Random
    read_boot_id: Callable[[], str]
    """Of the machine whose power it is: a simulated one starts anew by itself."""
    tell: Callable[[str], None] = lambda line: None
    """Told what operators should look at, one line each."""
    is_let_go: Callable[[], bool] = lambda: False
    """Whether the GPUs are out of this agent's hands, on an operator's word. Their driver may be
    unloaded then, and the next one knows nothing of their limits."""
    wishes: Wishes = field(default_factory=Wishes)
    heard: Heard = field(default_factory=Heard)
    counts: Counter[str] = field(default_factory=Counter)
    _alarms: dict[str, float] = field(default_factory=dict)
    """Each line with the time until which it is shown."""

    @property
    def alarms(self) -> tuple[str, ...]:
        """What operators should look at now, the latest last."""
        now = self.clock()
        return tuple(line for line, until in self._alarms.items() if now < until)

    def alarm(self, line: str, *, is_standing: bool = False) -> None:
        """Something that operators should look at; said once while it is shown.

        What stands is to be said again each second: it is gone soon after its cause.
        """
        known = self.alarms
        until = self.clock() + (STANDING_SECONDS if is_standing else SHOWN_SECONDS)
        kept = [*(one for one in known if one != line)][1 - ALARMS_MAX :]
        self._alarms = {one: self._alarms[one] for one in kept}
        self._alarms[line] = until
        if line in known:
            return
        self.counts["alarms"] += 1
        log.warning("power_alarm", detail=line)
        self.audit.add("alarm", line=line)
        self.tell(line)


@dataclass(slots=True, eq=False)
class Hardwareless:
    """Why there is nothing to govern on this machine."""

    reason: str


MachineHardware = PowerHardware | Hardwareless
