"""Counts what a set of lives has exercised."""

import textwrap
from collections import Counter
from collections.abc import Sequence
from itertools import product

from simulations.life.operations import OPERATIONS
from simulations.life.steps import Step


class Coverage:
    """How often each operation applied, and in how many lives each pair of features met."""

    def __init__(self) -> None:
        self._operations = Counter(dict.fromkeys(OPERATIONS, 0))
        self._pairs = Counter[tuple[str, ...]]()

    def add(self, steps: Sequence[Step]) -> None:
        """Count one life."""
        self._operations.update(name for name, *_ in steps)
        self._pairs.update(product({OPERATIONS[name].feature for name, *_ in steps}, repeat=2))

    def describe(self) -> str:
        """Return a list of the operations, and a triangular table of the pairs."""
        counts = " ".join(f"{name}={count}" for name, count in self._operations.most_common())
        lines = textwrap.wrap(
            f"operations: {counts}", 100, break_on_hyphens=False, subsequent_indent="  "
        )
        lines.append("lives with both features (columns in the order of the rows):")
        features = sorted({operation.feature for operation in OPERATIONS.values()} - {"base"})
        for count, row in enumerate(features, 1):
            cells = (f"{self._pairs[row, column]:3}" for column in features[:count])
            lines.append(f"  {row:12}{' '.join(cells)}")
        return "\n".join(lines)
