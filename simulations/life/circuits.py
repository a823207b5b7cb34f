"""The true circuits of a life, against which it checks the agents' caps."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf

from simulations.life.cabling import Cabling
from simulations.phasors.failures import WorstCase


@dataclass(frozen=True, slots=True, kw_only=True)
class Circuits:
    """Where the loads are really plugged in, and since when the breakers must be protected."""

    worst_case: WorstCase
    """Its loads are named RACK/NAME."""
    applied_seconds: float = inf
    """When `site apply` succeeded. Until then, only a status can claim to protect the breakers."""
    caps_ratio: float = 1.0
    """The part of each rating that the caps may reach: less than all under strict budgets."""
    cabling: Cabling | None = None
    """None if the site file gives each phase a budget instead of a breaker."""
    budgets: Mapping[str, tuple[float, float | None]] = field(default_factory=dict)
    """The budget and peak of each rack and busway. A raise by hand ends the protection."""
    next_step: str = ""
    """What an interrupted `site apply` has yet to do."""
    outlasts: str = ""
    """A running `site apply` that moves no cord, and so must not overload a breaker meanwhile."""
