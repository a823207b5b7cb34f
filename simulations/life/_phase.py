"""The true wiring of a simulated phase, against which a life checks the agents' caps."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """The servers that are really plugged into one phase, and what their caps may total."""

    rack: str
    names: tuple[str, ...]
    caps_watts: int
    applied_seconds: float
