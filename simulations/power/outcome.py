"""Results of power simulation runs. The JSON format is a stable interface."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from cluster.base.structs import dataclass
from simulations.power.checker import Violation

SCHEMA = "esnode.power-simulation/1"
QUANTILES = (50, 95, 99)
_VIOLATIONS_SHOWN_MAX = 5

Figure: TypeAlias = float | int | None
"""None if the measured event never occurred."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of one run."""

    scenario: str
    nodes: int
    seed: int
    loss_ratio: float
    mistake: str = ""
    violations: tuple[Violation, ...]
    """The first violations only; see `violations_total`."""
    violations_total: int
    virtual_seconds: float
    figures: Mapping[str, Figure]
    """Across runs, ``_total`` figures are summed and the others reported as quantiles."""

    @property
    def repeat(self) -> str:
        """The command that reproduces this run."""
        what = f"{self.scenario} --nodes {self.nodes} --seed {self.seed} --loss {self.loss_ratio:g}"
        what += f" --mistake {self.mistake}" if self.mistake else ""
        return f"python -m simulations.power {what}"

    def document(self) -> dict[str, object]:
        """Return the JSON report."""
        return {
            "schema": SCHEMA,
            "scenario": self.scenario,
            "nodes": self.nodes,
            "seed": self.seed,
            "loss_ratio": self.loss_ratio,
            "ok": self.violations_total == 0,
            "violations": [
                {
                    "at_seconds": violation.at_seconds,
                    "promise": violation.promise,
                    "what": violation.detail,
                }
                for violation in self.violations
            ],
            "violations_total": self.violations_total,
            "virtual_seconds": round(self.virtual_seconds, 3),
            "figures": dict(self.figures),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """Aggregated results of one scenario."""

    outcomes: Sequence[Outcome]
    wall_seconds: float

    @property
    def broken(self) -> list[Outcome]:
        """Runs with a violation."""
        return [outcome for outcome in self.outcomes if outcome.violations_total]

    def document(self) -> dict[str, object]:
        """Return the JSON summary."""
        first = self.outcomes[0]
        return {
            "schema": SCHEMA,
            "summary_of": first.scenario,
            "nodes": first.nodes,
            "loss_ratio": first.loss_ratio,
            "seeds_total": len(self.outcomes),
            "seeds_with_violations_total": len(self.broken),
            "wall_seconds": round(self.wall_seconds, 3),
            "figures": dict(self._figures()),
        }

    def _figures(self) -> Iterable[tuple[str, object]]:
        for name in dict.fromkeys(name for outcome in self.outcomes for name in outcome.figures):
            values = [outcome.figures.get(name) for outcome in self.outcomes]
            known = sorted(value for value in values if value is not None)
            if name.endswith("_total"):
                yield name, sum(known)
                continue
            ranked: dict[str, Figure] = {
                f"p{percent}": quantile(known, percent) for percent in QUANTILES
            }
            ranked["mean"] = round(sum(known) / len(known), 4) if known else None
            yield name, {**ranked, "never_total": len(values) - len(known)}

    def table(self) -> str:
        """Return the text summary."""
        first = self.outcomes[0]
        word = "ok" if not self.broken else f"FAILED in {len(self.broken)}"
        lines = [
            f"{first.scenario}, {first.nodes} nodes, {first.loss_ratio:.0%} lost, "
            f"{len(self.outcomes)} seeds: {word} ({self.wall_seconds:.1f} s)"
        ]
        figures = list(self._figures())
        width = max((len(name) for name, _ in figures), default=0)
        for name, value in figures:
            lines.append(f"  {name:<{width}}  {_written(value)}")
        for outcome in self.broken[:_VIOLATIONS_SHOWN_MAX]:
            violation = outcome.violations[0]
            lines.append(
                f"  ! seed {outcome.seed}, {violation.at_seconds:.3f} s, {violation.promise}: "
                f"{violation.detail} ({outcome.violations_total} in all)"
            )
            lines.append(f"    to repeat: {outcome.repeat}")
        return "\n".join(lines)


def quantile(ranked: Sequence[float | int], percent: int) -> Figure:
    """Return a percentile of sorted values, or None if there are none."""
    if not ranked:
        return None
    return round(ranked[min(len(ranked) - 1, percent * len(ranked) // 100)], 4)


def _written(value: object) -> str:
    if not isinstance(value, dict):
        return f"{value:.3f}" if isinstance(value, float) else str(value)
    parts = [
        f"{name} {_written(figure)}" for name, figure in value.items() if name != "never_total"
    ]
    never = value["never_total"]
    return "  ".join([*parts, *([f"never in {never}"] if never else [])])
