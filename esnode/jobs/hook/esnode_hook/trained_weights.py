"""Checks that a resume has loaded the weights that training had changed.

A script may replace the framework's loader by one that does nothing, or leave trained weights out
of its checkpoints. The framework then trains the remaining steps from the initial weights.

Each save records a digest of every changed weight (see `changed_state`). A trainable weight is
*missing* if it differs from that digest, and the loader has not touched it. A weight that the
loader has written may differ by rounding, so it counts as loaded, unless the loader has changed no
weight at all. Sharded and quantized weights, and those of another shape or type, are not compared.

A checkpoint that a Lightning script has saved by itself has no digests. Its weights count as
missing only if the loader has touched none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import plain_data
from .reachable_state import WEIGHTS, Slot

if TYPE_CHECKING:
    from collections.abc import Callable

_BACKUP_BYTES_MAX = 1 << 30
"""The most host memory that a resume spends on being able to undo an incomplete load."""


class TrainingMissing(SystemExit):
    """Fails the job. Unlike an `Exception`, neither the hook nor a script's handler swallows it."""


class WeightCheck:
    """The check of one resume. Create this just before the framework loads the weights."""

    def __init__(self, walk: Callable[[], dict[str, Slot]], saved: dict[str, str] | None) -> None:
        """`saved` has the digests of the changed weights at the save, by path."""
        self._walk = walk
        self._has_digests = saved is not None
        slots = walk()
        self._expected = {
            path: slot
            for path, slot in slots.items()
            if slot.kind == WEIGHTS
            and slot.value.requires_grad
            and plain_data.is_whole(slot.value)
            and (saved is None or _has_other_values(saved.get(path, slot.digest), slot.digest))
        }
        """The weights that the loader must change, as they were before."""
        self._model = slots["model"].value
        self._backup: list[tuple[Any, Any]] | None = None

    def back_up(self) -> None:
        """Copy what a loader changes, unless it is too large."""
        trainable = (weight for weight in self._model.parameters() if weight.requires_grad)
        tensors = list(filter(plain_data.is_whole, (*trainable, *self._model.buffers())))
        if sum(tensor.numel() * tensor.element_size() for tensor in tensors) <= _BACKUP_BYTES_MAX:
            self._backup = [(tensor, tensor.detach().to("cpu", copy=True)) for tensor in tensors]

    def missing(self) -> list[str]:
        """Return the paths of the trained weights that have not been loaded."""
        slots = self._walk()
        unchanged = self._unchanged(slots)
        untouched = [path for path in unchanged if slots[path].equals(self._expected[path])]
        if not self._has_digests:
            return untouched if len(untouched) == len(self._expected) else []
        return unchanged if len(unchanged) == len(self._expected) else untouched

    def still_missing(self, paths: list[str]) -> list[str]:
        """Return those of the missing weights that the script has not loaded later by itself."""
        return sorted(set(paths).intersection(self._unchanged(self._walk())))

    def undo(self) -> bool:
        """Return the model to its state before the load; False if that is impossible."""
        if self._backup is None:
            return len(self._unchanged(self._walk())) == len(self._expected)
        for tensor, values in self._backup:
            tensor.data.copy_(values)
        return True

    def _unchanged(self, slots: dict[str, Slot]) -> list[str]:
        return [
            path
            for path, before in self._expected.items()
            if path in slots and slots[path].digest == before.digest
        ]


def _has_other_values(first: str, second: str) -> bool:
    """Return whether two digests are those of different tensors with one shape and type."""
    return first != second and first.rpartition(" ")[0] == second.rpartition(" ")[0]
