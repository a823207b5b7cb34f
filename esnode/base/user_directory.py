"""User lookups in a thread with a timeout, because NSS back ends (LDAP, SSSD) can hang."""

import math
from collections.abc import Callable
from functools import partial

import trio

from cluster.base import system

DEADLINE_SECONDS = 3.0
_LOOKUPS_MAX = 4
_RETRY_SECONDS = 300.0
_limiter = trio.CapacityLimiter(_LOOKUPS_MAX)
"""Dedicated, so that hung lookups cannot exhaust the shared thread pool."""


class UserLookupTimeout(Exception):
    """A user lookup timed out."""


async def run_user_lookup[Answer](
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
    except KeyError, UserLookupTimeout:
        return str(user_id)


async def name_of_group(group_id: int) -> str:
    """Return the group's name, or its ID as text if it is unknown or the lookup times out."""
    try:
        return (await run_user_lookup(partial(system.find_group, group_id))).gr_name
    except KeyError, UserLookupTimeout:
        return str(group_id)


class UserNames:
    """Remembers the names of UIDs, because telemetry knows only the UID of a process."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        self._retry_at: dict[str, float] = {}

    def get(self, user: str) -> str:
        """Return the name if it has been looked up, and otherwise `user` itself."""
        return self._names.get(user, user)

    async def look_up(self, user: str) -> str:
        """Return the name of a user that is given by name or by UID."""
        is_unknown = user.isdecimal() and len(user) < 10 and self.get(user) == user
        if is_unknown and trio.current_time() >= self._retry_at.get(user, -math.inf):
            self._names[user] = await name_of(int(user))
            self._retry_at[user] = trio.current_time() + _RETRY_SECONDS
        return self.get(user)
