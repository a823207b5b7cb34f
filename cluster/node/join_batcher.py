"""Newcomers at one member's door: they wait for each other, and are let in together.

Its own file because a crowd that joins through one member costs that member, and everybody who
learns of the crowd, one signature instead of one each. When a crowd is complete: see `wishes`. It
must not know who may come.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field

import trio

from cluster.base.structs import dataclass
from cluster.identity.refusals import Refused
from cluster.membership.peer import Caller
from cluster.membership.records import Chain
from cluster.membership.sync_scheduler import Crowd

_TOGETHER_MAX = 64
"""Let in before anybody else has a turn: 40 ms."""
_OFFERED_MAX = 256
"""Papers that they bring, together: each has a signature to be checked."""


@dataclass(slots=True, eq=False)
class _Guest:
    caller: Caller
    is_met: trio.Event = field(default_factory=trio.Event)
    refused: Refused | None = None


class Reception:
    """Whoever wants to come in and may."""

    def __init__(
        self,
        meet: Callable[[Sequence[Caller]], Mapping[Chain, Refused]],
        clock: Callable[[], float],
        has_room: Callable[[], bool],
    ) -> None:
        """`meet` judges callers, and tells who is refused; nobody waits where room runs short."""
        self._meet = meet
        self._clock = clock
        self._has_room = has_room
        self._crowd = Crowd()
        self._guests: list[_Guest] = []

    async def receive(self, caller: Caller) -> Refused | None:
        """Wait until no more come, and be let in with the others; why not, if so."""
        guest = _Guest(caller)
        self._guests.append(guest)
        try:
            until = self._crowd.arrive(self._clock())
            while not guest.is_met.is_set():
                wait = self._crowd.wait_seconds(until, self._clock())
                if wait > 0.0 and self._has_room():
                    with trio.move_on_after(wait):
                        await guest.is_met.wait()
                else:
                    self._let_in()
                    await trio.lowlevel.checkpoint()
        finally:
            if guest in self._guests:  # it has hung up
                self._guests.remove(guest)
        return guest.refused

    def _let_in(self) -> None:
        """The first of them, whose turn has come with ours."""
        guests = [self._guests.pop(0)]
        left_count = _OFFERED_MAX - len(guests[0].caller.offered)
        while self._guests and len(guests) < _TOGETHER_MAX:
            left_count -= len(self._guests[0].caller.offered)
            if left_count < 0:
                break
            guests.append(self._guests.pop(0))
        refused = self._meet([one.caller for one in guests])
        for one in guests:
            one.refused = refused.get(one.caller.chain)
            one.is_met.set()
