"""Agreement between the ranks of a distributed job.

The ranks talk through a gloo group of their own, on the CPU. No call synchronizes a GPU.
"""

from __future__ import annotations

import contextlib
import sys
import time
from datetime import timedelta
from typing import Any, TypeVar

_Value = TypeVar("_Value")

SLOW_STEP_SECONDS = 1.0
"""From this step time on, waiting for the vote costs less than answering one step later."""
VOTE_INTERVAL_SECONDS = 0.5
"""Short steps share a vote, whose network threads compete with training for the CPU."""
STEPS_PER_VOTE_MAX = 10
"""Bounds the delay of a save if the steps suddenly become slow."""
_CLOSE_TIMEOUT = timedelta(seconds=5)


class Ranks:
    """A single process. Every method is a collective call in the subclass."""

    is_first = True

    def vote(self, *, has_request: bool) -> bool:
        """Return whether any rank has a request. All ranks get the same result at a step."""
        return has_request

    def gather(self, value: _Value) -> list[_Value]:
        """Wait for all ranks, and return their values in the order of the ranks."""
        return [value]

    def close(self) -> None:
        """Release the connections. Ranks that still wait for this rank get an error."""


class _GlooRanks(Ranks):
    def __init__(self) -> None:
        self._torch = sys.modules["torch"]
        self._distributed = self._torch.distributed
        self._group = self._distributed.new_group(backend="gloo")
        self.is_first = self._distributed.get_rank() == 0
        self._pending: tuple[Any, Any] | None = None
        self._step_seconds = VOTE_INTERVAL_SECONDS
        """Of the slowest rank, from the last vote: all ranks derive the same schedule from it."""
        self._steps_count = 0
        self._voted_at = time.monotonic()

    def vote(self, *, has_request: bool) -> bool:
        """If a vote is due, read the previous one, which ended during training, and start it."""
        self._steps_count += 1
        is_due = (self._steps_count + 1) * self._step_seconds > VOTE_INTERVAL_SECONDS
        if not is_due and self._steps_count < STEPS_PER_VOTE_MAX:
            return False
        now = time.monotonic()
        step_milliseconds = round(1000 * (now - self._voted_at) / self._steps_count)
        self._voted_at = now
        self._steps_count = 0
        if self._collect():
            return True
        votes = self._torch.tensor([int(has_request), step_milliseconds], device="cpu")
        maximum = self._distributed.ReduceOp.MAX
        work = self._distributed.all_reduce(votes, maximum, group=self._group, async_op=True)
        self._pending = (work, votes)
        return self._step_seconds >= SLOW_STEP_SECONDS and self._collect()

    def gather(self, value: _Value) -> list[_Value]:
        self._collect()
        values = [value] * self._distributed.get_world_size(self._group)
        self._distributed.all_gather_object(values, value, group=self._group)
        return values

    def close(self) -> None:
        pending, self._pending = self._pending, None
        group, self._group = self._group, None
        with contextlib.suppress(Exception):
            if pending is not None:
                pending[0].wait(_CLOSE_TIMEOUT)
        with contextlib.suppress(Exception):  # the script may have destroyed all groups
            if group is not None:
                self._distributed.destroy_process_group(group)

    def _collect(self) -> bool:
        if self._pending is None:
            return False
        (work, votes), self._pending = self._pending, None
        work.wait()
        has_request, step_milliseconds = votes.tolist()
        self._step_seconds = step_milliseconds / 1000
        return bool(has_request)


def distributed_size() -> int:
    """Return the number of ranks of `torch.distributed`; 1 if it is not in use."""
    distributed = sys.modules.get("torch.distributed")
    if distributed is None or not distributed.is_available() or not distributed.is_initialized():
        return 1
    return int(distributed.get_world_size())


def join_ranks(ranks_count: int) -> Ranks:
    """Connect the ranks that train together. All of them must call this."""
    if ranks_count <= 1:
        return Ranks()
    if distributed_size() != ranks_count:
        raise RuntimeError(f"the {ranks_count} ranks do not use torch.distributed")
    return _GlooRanks()
