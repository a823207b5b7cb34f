"""Counts what a set of lives has exercised."""

import textwrap
from collections import Counter
from collections.abc import Sequence
from itertools import product

from simulations.life.lower_bound import CHECKED
from simulations.life.operations import OPERATIONS
from simulations.life.steps import Step


class Coverage:
    """How often each operation applied, and in how many lives each pair of features met."""

    def __init__(self) -> None:
        self._operations = Counter(dict.fromkeys(OPERATIONS, 0))
        self._pairs = Counter[tuple[str, ...]]()
        self._checks = Counter[str]()

    def add(self, steps: Sequence[Step], lower_bound_checks: Sequence[str]) -> None:
        """Count one life."""
        self._checks.update(lower_bound_checks)
        self._operations.update(name for name, *_ in steps)
        self._pairs.update(product({OPERATIONS[name].feature for name, *_ in steps}, repeat=2))

    def describe(self) -> str:
        """Return a list of the operations, a triangular table of the pairs, and the exemptions."""
        counts = " ".join(f"{name}={count}" for name, count in self._operations.most_common())
        lines = textwrap.wrap(
            f"operations: {counts}", 100, break_on_hyphens=False, subsequent_indent="  "
        )
        lines.append("lives with both features (columns in the order of the rows):")
        features = sorted({operation.feature for operation in OPERATIONS.values()} - {"base"})
        for count, row in enumerate(features, 1):
            cells = (f"{self._pairs[row, column]:3}" for column in features[:count])
            lines.append(f"  {row:12}{' '.join(cells)}")
        if total := self._checks.total():
            exempt_ratio = 1 - self._checks[CHECKED] / total
            lines.append(f"lower bound: {exempt_ratio:.0%} of {total} checks were exempt")
            lines += (f"  {count:4} {outcome}" for outcome, count in self._checks.most_common())
        return "\n".join(lines)
