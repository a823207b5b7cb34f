"""Which exchange of papers a node begins next, and when a newcomer is answered. Pure.

Its own file because agents (`exchanges`, `host`) and simulated fleets keep the same rules, each
with streams of its own. It must not know streams, nor how many exchanges run at once.

A crowd: in a mass join all ask one member for all papers within a second. Whoever is answered at
once learns of the few that came before it, meets the others as strangers, and asks again and again,
each time over a stream that costs both ends. So all wait until no more come, and are let in and
answered together.
"""

import math
from collections.abc import Callable, Mapping, MutableMapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.gossip.messages import Address
from cluster.membership.peer import Exchange, Peer

MANY_COUNT = 4
"""Whoever named fewer strangers knows them; of many, somebody near may know all."""
IDS_MAX = 32
"""Whoever lacks more than these asks for everything that is lacking: it lacks others as well."""
QUIET_SECONDS = 0.15
"""Nobody has come for so long: there will be no more. Whoever comes first waits as well: nobody can
tell whether it is alone."""
HOLD_SECONDS = 3.0
"""No answer waits longer, whatever comes. Too short, and those who are answered first keep the
processors busy that the others' way in needs: with 0.5 s, a hundred that joined at once on two
cores took a minute."""
PATIENCE_SECONDS = 10.0
"""So long a node that has just begun, and has asked somebody for everything, asks nobody else for
single strangers: they are in the answer, which waits until all newcomers are in. On busy machines
each question more kept all of them busy, and a crowd never came together."""
_LEAST_SECONDS = 0.001
"""Not worth a timer, and more than what two clocks may differ by."""

Narrow = Callable[[Exchange], Exchange | None]
"""What of a wish has not been granted meanwhile by others."""


def join_wishes(first: Exchange, second: Exchange) -> Exchange:
    """Both, asked of whom the first one asks."""
    is_all = not first.node_ids or not second.node_ids
    ids = () if is_all else tuple(dict.fromkeys((*first.node_ids, *second.node_ids)))
    return Exchange(
        ask=first.ask,
        node_ids=ids if len(ids) <= IDS_MAX else (),
        offered=tuple(dict.fromkeys((*first.offered, *second.offered))),
    )


def narrow_wish(wish: Exchange, peer: Peer, own_id: NodeId) -> Exchange | None:
    """What others have not granted meanwhile; None if that is all of it.

    Our own id stands for operators' records, which are always wanted.
    """
    if wish.offered:
        return wish
    roster = peer.roster
    if not wish.node_ids:
        # Gossip may have met that one before: but only over a stream do we show who we are.
        is_met = peer.gossip.contacts.is_here_at(wish.ask) and roster.is_own_accepted
        return None if is_met else wish
    left = tuple(one for one in wish.node_ids if one == own_id or roster.identity_of(one) is None)
    return replace(wish, node_ids=left) if left else None


def asks_for_all(wish: Exchange) -> bool:
    """Whether the answer will hold whatever the other knows and we lack."""
    return not wish.node_ids and not wish.offered


def take_wish(
    wanted: MutableMapping[Address, Exchange],
    running: Mapping[Address, Exchange],
    narrow: Narrow,
    *,
    is_patient: bool = False,
) -> Exchange | None:
    """Take out the most useful wish that can be granted now: what we tell, then the largest.

    `is_patient` for `PATIENCE_SECONDS`, until somebody has answered for the first time.
    """
    for address, wish in list(wanted.items()):
        left = narrow(wish)
        if left is None:
            del wanted[address]
        else:
            wanted[address] = left
    is_patient = is_patient and any(asks_for_all(one) for one in running.values())
    free = [
        one
        for one in wanted.values()
        if one.ask not in running and not (is_patient and one.node_ids and not one.offered)
    ]
    if not free:
        return None
    chosen = max(free, key=lambda one: (bool(one.offered), not one.node_ids, len(one.node_ids)))
    del wanted[chosen.ask]
    for other in wanted.values() if chosen.node_ids else ():
        if other.node_ids:  # whoever is asked may know those as well
            chosen = join_wishes(chosen, replace(other, offered=()))
    return chosen


def is_for_somebody_near(wish: Exchange) -> bool:
    """Whether a member with whom a connection is open is as good as the one that is meant."""
    return not wish.offered and len(wish.node_ids) >= MANY_COUNT


def is_granted_by(running: Exchange, wish: Exchange) -> bool:
    """Whether an exchange that has begun with somebody will grant a further wish of the same one.

    If it fails, gossip asks again.
    """
    return not running.node_ids and not wish.node_ids and not wish.offered


class Crowd:
    """Newcomers as one member sees them."""

    def __init__(self) -> None:
        self._latest_seconds = -math.inf

    def arrive(self, now: float) -> float:
        """Somebody may come in; until when it waits at most."""
        self._latest_seconds = now
        return now + HOLD_SECONDS

    def wait_seconds(self, until: float, now: float) -> float:
        """How long it still waits, unless more come meanwhile."""
        wait = min(self._latest_seconds + QUIET_SECONDS, until) - now
        return wait if wait > _LEAST_SECONDS else 0.0
