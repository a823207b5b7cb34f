"""Agreement between the ranks (the processes) of a distributed training job.

When esnode requests a checkpoint, the ranks may notice the request at different steps, but all must
save at the same step. So every few steps they *vote*: the first rank to reach a vote decides
whether all save there. `gather` exchanges values between all ranks. A rank is *hooked* if it runs
esnode's training hook.

The ranks talk through the key-value store with which `torch.distributed` started, so the hook opens
no connection and synchronizes no GPU. A vote waits for no other rank. A rank waits only at the
start of a call and during a save, and stops waiting as soon as another rank has left.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import sys
import time
from typing import Any

VOTE_INTERVAL_SECONDS = 0.5
"""Short steps share a vote, which costs a round trip to the store."""
STEPS_PER_VOTE_MAX = 10
"""Bounds the delay of a save if the steps suddenly become slow."""
JOIN_SECONDS = 20.0
"""The wait for a rank that may not run the hook at all."""
_WAIT_SECONDS = 1800.0
"""The wait for a rank that does. PyTorch's collectives wait as long."""
_CLOSE_SECONDS = 5.0
_POLL_SECONDS_MAX = 0.05
_VOTES_KEPT = 1000
_SAVE = "save"
_ABANDONED = "abandoned"


class RanksLost(Exception):
    """A rank does not take part. Raised on all ranks that do."""


class Ranks:
    """The ranks of a job with a single process. `_StoreRanks` overrides this for several."""

    rank = 0
    count = 1

    @property
    def is_first(self) -> bool:
        """Whether this rank keeps the records, and writes the log."""
        return self.rank == 0

    def join(self, *, is_start_collective: bool) -> None:
        """Wait for the other ranks.

        `is_start_collective` says that training could not start without them either.
        """

    def vote(self, *, has_request: bool) -> bool:
        """Return whether any rank has a request. All ranks get the same result at a step."""
        return has_request

    def gather(self, value: Any) -> list[Any]:
        """Wait for all ranks, and return their JSON values in the order of the ranks."""
        return [value]

    def close(self) -> None:
        """Leave. Ranks that wait for this rank, now or later, get an error."""


class _StoreRanks(Ranks):
    """The ranks of a distributed job. Every rank must call the same methods in the same order.

    The store's `add(key, 0)` reads a counter without changing it.
    """

    def __init__(self) -> None:
        distributed = sys.modules["torch.distributed"]
        self.rank = distributed.get_rank()
        self.count = distributed.get_world_size()
        self._shared = _shared_store()
        call_number = self._shared.add(f"calls/{self.rank}", 1)
        self._store = distributed.PrefixStore(f"call-{call_number}", self._shared)
        self._gathers_count = 0
        self._votes_count = 0
        self._steps_per_vote = 1
        self._steps_count = 0
        self._voted_at = 0.0

    def join(self, *, is_start_collective: bool) -> None:
        self._exchange(None, JOIN_SECONDS, waits_for_hooked=is_start_collective)

    def vote(self, *, has_request: bool) -> bool:
        """The first rank to reach a vote decides it, and sets the steps until the next vote."""
        self._steps_count += 1
        if self._steps_count < self._steps_per_vote:
            return False
        now = time.monotonic()
        # Propose as many steps as fit into `VOTE_INTERVAL_SECONDS` at the recent speed.
        steps = int(VOTE_INTERVAL_SECONDS * self._steps_count / max(now - self._voted_at, 1e-6))
        self._voted_at = now
        self._steps_count = 0
        self._votes_count += 1
        number = self._votes_count
        proposal = _SAVE if has_request else str(max(1, min(steps, STEPS_PER_VOTE_MAX)))
        decision = self._decide(f"vote/{number}", proposal)
        if self.is_first and number > _VOTES_KEPT:
            self._delete(f"vote/{number - _VOTES_KEPT}")
        if decision == _SAVE:
            return True
        self._steps_per_vote = int(decision)
        # Another rank has decided this vote without knowing of the request. Put the save on the
        # first later vote that no rank has reached.
        while has_request and decision != _SAVE:
            number += 1
            decision = self._decide(f"vote/{number}", _SAVE)
        return False

    def gather(self, value: Any) -> list[Any]:
        return self._exchange(value, _WAIT_SECONDS)

    def close(self) -> None:
        with contextlib.suppress(Exception):  # the store ends with the first rank or its launcher
            deadline = time.monotonic() + _CLOSE_SECONDS
            left_count = self._store.add("left", 1)
            # The first rank may host the store, from which the others still read.
            while self.is_first and left_count < self.count and time.monotonic() < deadline:
                time.sleep(_POLL_SECONDS_MAX / 10)
                left_count = self._store.add("left", 0)

    def _exchange(self, value: Any, seconds: float, *, waits_for_hooked: bool = False) -> list[Any]:
        """Return every rank's value, in rank order; raise `RanksLost` if a rank does not arrive.

        The last rank to arrive publishes all values, unless a rank has given up before. A rank
        gives up after `seconds`. With `waits_for_hooked`, it waits up to `_WAIT_SECONDS` if every
        rank has the hook. In the store, `add(key, 0)` reads a counter without blocking.
        """
        self._gathers_count += 1
        name = f"gather/{self._gathers_count}"
        self._store.set(f"{name}/{self.rank}", json.dumps(value))
        if self._store.add(f"{name}/arrived", 1) == self.count:
            keys = [f"{name}/{rank}" for rank in range(self.count)]
            self._decide(name, "[" + ",".join(self._store.get(key).decode() for key in keys) + "]")
            self._delete(*keys, f"{name}/arrived", f"gather/{self._gathers_count - 1}")

        began = time.monotonic()
        # Polled, because a blocking read would hold the connection that NCCL's watchdog uses too.
        while not self._store.check([name]) and not self._store.add("left", 0):
            waited_seconds = time.monotonic() - began
            if waited_seconds > seconds:
                is_coming = waits_for_hooked and self._shared.add("hooked", 0) >= self.count
                if not is_coming or waited_seconds > _WAIT_SECONDS:
                    break
            # Poll quickly at first, and more slowly as the wait grows.
            time.sleep(min(_POLL_SECONDS_MAX, 0.001 + waited_seconds / 10))

        # The first decision stands, so this returns the values if they have been published.
        result = self._decide(name, _ABANDONED)
        if result == _ABANDONED:
            raise RanksLost(
                f"it is not active on all {self.count} ranks; see the other ranks' logs"
            )
        return list(json.loads(result))

    def _decide(self, key: str, proposal: str) -> str:
        """Set a key unless another rank has, and return its value."""
        return str(self._store.compare_set(key, "", proposal).decode())

    def _delete(self, *keys: str) -> None:
        with contextlib.suppress(RuntimeError):  # not every store can
            for key in keys:
                self._store.delete_key(key)


def _shared_store() -> Any:
    distributed = sys.modules["torch.distributed"]
    prefix = f"esnode/{os.environ.get('TORCHELASTIC_RESTART_COUNT', '0')}"
    return distributed.PrefixStore(prefix, distributed.distributed_c10d._get_default_store())


def patch(module: Any) -> None:
    """Count the ranks that run the hook, in the module `torch.distributed.distributed_c10d`."""
    original = module.init_process_group

    @functools.wraps(original)
    def init_process_group(*arguments: Any, **keywords: Any) -> Any:
        result = original(*arguments, **keywords)
        with contextlib.suppress(Exception):
            _shared_store().add("hooked", 1)
        return result

    module.init_process_group = init_process_group


def distributed_size() -> int:
    """Return the number of ranks of `torch.distributed`; 1 if it is not in use."""
    distributed = sys.modules.get("torch.distributed")
    if distributed is None or not distributed.is_available() or not distributed.is_initialized():
        return 1
    return int(distributed.get_world_size())


def connect_ranks(ranks_count: int) -> Ranks:
    """Return the ranks that train together. Each of them must call this, or `decline`."""
    if ranks_count <= 1:
        return Ranks()
    if distributed_size() != ranks_count:
        raise RuntimeError(f"the {ranks_count} ranks do not use torch.distributed")
    return _StoreRanks()


def decline() -> None:
    """Tell the other ranks, if there are any, not to wait for this rank."""
    with contextlib.suppress(Exception):
        connect_ranks(distributed_size()).close()
