"""Batches concurrent joins, so that one signature admits them all. Timing: `sync_scheduler`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field

import trio

from cluster.base.structs import dataclass
from cluster.identity.refusals import ValidationFailure
from cluster.membership.peer import Caller
from cluster.membership.records import Chain
from cluster.membership.sync_scheduler import JoinBatchTimer

_TOGETHER_MAX = 64
"""Nodes admitted before yielding to other tasks (about 40 ms)."""
_OFFERED_MAX = 256
"""Attached records per batch; each needs a signature check."""


@dataclass(slots=True, eq=False)
class _PendingJoin:
    caller: Caller
    is_met: trio.Event = field(default_factory=trio.Event)
    refused: ValidationFailure | None = None


class JoinBatcher:
    """Holds eligible joining nodes until their batch is complete."""

    def __init__(
        self,
        meet: Callable[[Sequence[Caller]], Mapping[Chain, ValidationFailure]],
        clock: Callable[[], float],
        has_room: Callable[[], bool],
    ) -> None:
        """`meet` admits a batch and returns rejections. Nodes wait only while `has_room`."""
        self._meet = meet
        self._clock = clock
        self._has_room = has_room
        self._timer = JoinBatchTimer()
        self._guests: list[_PendingJoin] = []

    async def receive(self, caller: Caller) -> ValidationFailure | None:
        """Wait for the batch to be admitted; return the caller's rejection, if any."""
        guest = _PendingJoin(caller)
        self._guests.append(guest)
        try:
            until = self._timer.arrive(self._clock())
            while not guest.is_met.is_set():
                wait = self._timer.wait_seconds(until, self._clock())
                if wait > 0.0 and self._has_room():
                    with trio.move_on_after(wait):
                        await guest.is_met.wait()
                else:
                    self._let_in()
                    await trio.lowlevel.checkpoint()
        finally:
            if guest in self._guests:  # the request was cancelled
                self._guests.remove(guest)
        return guest.refused

    def _let_in(self) -> None:
        """Admit the oldest waiting nodes, up to the batch limits."""
        guests = [self._guests.pop(0)]
        left_count = _OFFERED_MAX - len(guests[0].caller.offered)
        while self._guests and len(guests) < _TOGETHER_MAX:
            left_count -= len(self._guests[0].caller.offered)
            if left_count < 0:
                break
            guests.append(self._guests.pop(0))
        refused = self._meet([join.caller for join in guests])
        for join in guests:
            join.refused = refused.get(join.caller.chain)
            join.is_met.set()
