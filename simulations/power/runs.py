"""Run parameters shared by power scenarios and mutants."""

from collections.abc import Sequence
from typing import Protocol

from cluster.base.structs import dataclass
from simulations.power.outcome import Figure
from simulations.power.site import Site

PEAK_RATIO = 1.25
"""A breaker's rating divided by its continuous load."""


class MakeSite(Protocol):
    """A rack factory: `Site` or a mutant of it."""

    def __call__(
        self,
        count: int,
        seed: int,
        *,
        loss_ratio: float = ...,
        step_crash_ratio: float = ...,
        empty_slots: int = ...,
        maximum_watts: Sequence[int] = ...,
        static_watts: int = ...,
        feed_ratio: float | None = ...,
        has_gpus: bool = ...,
        peak_ratio: float | None = ...,
    ) -> Site:
        """Create and start a rack."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One seed of one scenario."""

    nodes: int
    seed: int
    loss_ratio: float = 0.2
    make: MakeSite = Site

    def calm_site(self) -> Site:
        """Create a rack with network faults only."""
        return self.make(self.nodes, self.seed, loss_ratio=self.loss_ratio)


Played = tuple[Site, dict[str, Figure]]
