"""Who the users of this machine are, by its own directory.

Its own file because that directory may be a server far away (LDAP, SSSD) that does not answer, and
the library that asks it blocks: asked in a thread, and for a moment only, it holds up nobody else.
"""

import pwd
from collections.abc import Callable
from functools import partial
from typing import TypeVar

import trio

Answer = TypeVar("Answer")

DEADLINE_SECONDS = 3.0
_ASKED_MAX = 4
_limiter = trio.CapacityLimiter(_ASKED_MAX)
"""Of its own: questions that hang must not take the threads of others."""


class DirectorySilent(Exception):
    """The directory has not answered in time."""


async def ask_directory(
    question: Callable[[], Answer], *, deadline_seconds: float = DEADLINE_SECONDS
) -> Answer:
    """The answer to a question that may block.

    Raises:
        DirectorySilent: there is none in time.
    """
    with trio.move_on_after(deadline_seconds):
        return await trio.to_thread.run_sync(question, abandon_on_cancel=True, limiter=_limiter)
    raise DirectorySilent("this machine's directory of users does not answer")


async def name_of(user_id: int) -> str:
    """A user's name; the number where there is none, or the directory is silent."""
    try:
        return (await ask_directory(partial(pwd.getpwuid, user_id))).pw_name
    except (KeyError, DirectorySilent):
        return str(user_id)
