"""User lookups in a thread with a timeout, because NSS back ends (LDAP, SSSD) can hang."""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

import trio

from cluster.base import system

Answer = TypeVar("Answer")

DEADLINE_SECONDS = 3.0
_LOOKUPS_MAX = 4
_limiter = trio.CapacityLimiter(_LOOKUPS_MAX)
"""Dedicated, so that hung lookups cannot exhaust the shared thread pool."""


class UserLookupTimeout(Exception):
    """A user lookup timed out."""


async def run_user_lookup(
    lookup: Callable[[], Answer], *, deadline_seconds: float = DEADLINE_SECONDS
) -> Answer:
    """Run a blocking user lookup in a thread; raise `UserLookupTimeout` on timeout."""
    with trio.move_on_after(deadline_seconds):
        return await trio.to_thread.run_sync(lookup, abandon_on_cancel=True, limiter=_limiter)
    raise UserLookupTimeout("user lookup timed out; check this machine's NSS back end")


async def name_of(user_id: int) -> str:
    """Return the user name, or the UID as text if it is unknown or the lookup times out."""
    try:
        return (await run_user_lookup(partial(system.find_user, user_id))).pw_name
    except (KeyError, UserLookupTimeout):
        return str(user_id)
