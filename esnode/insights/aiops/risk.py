"""A GPU's failure risk score: the sum of its past problems, each fading with a half-life.

The score orders GPUs by their record. It is not a probability.

Terms:

- An *Xid* is an error report of the NVIDIA driver, identified by a number.
"""

from typing import NamedTuple

import msgspec

DAY_SECONDS = 86_400.0


class Factor(NamedTuple):
    """One kind of problem."""

    title: str
    points_each: float
    """The points for one occurrence."""
    points_max: float
    """The most that this factor adds to the score."""
    half_life_days: float


FACTORS = {
    "uncorrected": Factor("uncorrected ECC errors", 50, 80, 7),
    "corrected": Factor("corrected ECC errors", 0.02, 20, 1),
    "remapped": Factor("newly remapped rows or retired pages", 10, 40, 14),
    "earlier": Factor("memory errors from before monitoring began", 2, 15, 30),
    "xid": Factor("Xid bursts", 15, 75, 3),
    "thermal": Factor("thermal throttling", 10 / 3600, 30, 7),  # counted in seconds
    "repair": Factor("recent repairs or resets", 65, 60, 7),
}
"""Each row is `Factor(title, points_each, points_max, half_life_days)`. The keys are stored."""


class GpuRecord(msgspec.Struct, kw_only=True):
    """What is remembered about one GPU. Field names are stored."""

    updated_unix_seconds: float
    points: dict[str, float] = {}
    """By factor, as of the update."""
    counters: dict[str, int] = {}
    """The last value of each hardware counter."""
    last_xid_unix_seconds: float = 0.0
    """The highest timestamp of a counted Xid."""
    last_xid: tuple[int, float] | None = None
    """The highest counted event ID, and the time of the Xid that was counted last."""
    is_faulted: bool = False

    def fade(self, unix_seconds: float, elapsed_seconds: float | None = None) -> None:
        """Advance to a time. Without `elapsed_seconds`, the wall clock is trusted."""
        if elapsed_seconds is None:
            elapsed_seconds = unix_seconds - self.updated_unix_seconds
        days = max(0.0, elapsed_seconds) / DAY_SECONDS
        self.updated_unix_seconds = unix_seconds
        self.points = {
            name: points * 0.5 ** (days / FACTORS[name].half_life_days)
            for name, points in self.points.items()
            if name in FACTORS
        }

    def add(self, name: str, count: float = 1, age_seconds: float = 0.0) -> None:
        """Record problems. A storm holds its factor at the maximum for one half-life at most."""
        factor = FACTORS[name]
        weight = 0.5 ** (max(0.0, age_seconds) / DAY_SECONDS / factor.half_life_days)
        total = self.points.get(name, 0.0) + count * factor.points_each * weight
        # Twice the maximum fades to the maximum in one half-life.
        self.points[name] = min(total, 2 * factor.points_max)

    def set_faulted(self, is_faulted: bool) -> None:
        """Track whether the GPU is out of service. Its return counts as a repair."""
        if self.is_faulted and not is_faulted:
            self.add("repair")
        self.is_faulted = is_faulted

    def contributions(self) -> dict[str, int]:
        """Return the points of each contributing factor, by title."""
        return {
            factor.title: points
            for name, factor in FACTORS.items()
            if (points := round(min(self.points.get(name, 0.0), factor.points_max)))
        }


def score(contributions: dict[str, int]) -> int:
    """Return the score, from 0 to 100."""
    return min(100, sum(contributions.values()))
