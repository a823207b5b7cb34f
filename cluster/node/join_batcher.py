"""Batches concurrent joins, so that one signature admits them all. Timing: `sync_scheduler`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field

import trio

from cluster.base.structs import dataclass
from cluster.identity.refusals import ValidationFailure
from cluster.membership.peer import Caller
from cluster.membership.records import Chain
from cluster.membership.sync_scheduler import JoinBatchTimer

_BATCH_MAX = 64
"""Nodes admitted before yielding to other tasks (about 40 ms)."""
_OFFERED_MAX = 256
"""Attached records per batch; each needs a signature check."""


@dataclass(slots=True, eq=False)
class _PendingJoin:
    caller: Caller
    is_decided: trio.Event = field(default_factory=trio.Event)
    refused: ValidationFailure | None = None


class JoinBatcher:
    """Holds eligible joining nodes until their batch is complete."""

    def __init__(
        self,
        admit: Callable[[Sequence[Caller]], Mapping[Chain, ValidationFailure]],
        clock: Callable[[], float],
        has_room: Callable[[], bool],
    ) -> None:
        """`admit` admits a batch and returns rejections. Nodes wait only while `has_room`."""
        self._admit = admit
        self._clock = clock
        self._has_room = has_room
        self._timer = JoinBatchTimer()
        self._pending: list[_PendingJoin] = []

    async def receive(self, caller: Caller) -> ValidationFailure | None:
        """Wait for the batch to be admitted; return the caller's rejection, if any."""
        join = _PendingJoin(caller)
        self._pending.append(join)
        try:
            until = self._timer.arrive(self._clock())
            while not join.is_decided.is_set():
                wait = self._timer.wait_seconds(until, self._clock())
                if wait > 0.0 and self._has_room():
                    with trio.move_on_after(wait):
                        await join.is_decided.wait()
                else:
                    self._admit_batch()
                    await trio.lowlevel.checkpoint()
        finally:
            if join in self._pending:  # the request was cancelled
                self._pending.remove(join)
        return join.refused

    def _admit_batch(self) -> None:
        """Admit the oldest waiting nodes, up to the batch limits."""
        batch = [self._pending.pop(0)]
        records_left = _OFFERED_MAX - len(batch[0].caller.offered)
        while self._pending and len(batch) < _BATCH_MAX:
            records_left -= len(self._pending[0].caller.offered)
            if records_left < 0:
                break
            batch.append(self._pending.pop(0))
        refused = self._admit([join.caller for join in batch])
        for join in batch:
            join.refused = refused.get(join.caller.chain)
            join.is_decided.set()
