"""What this agent is able to do on this machine, each with the reason where it is not.

Its own file because a feature that is enforced and cannot act would else look as if all were well.
Looked at when the agent starts and each hour, and never by trying: nothing is written to find out.
It must not know what the features decide.
Source: the capability probe of the rules common to every actuator.
"""

import os
from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from cluster.base.structs import dataclass

log = structlog.get_logger("esnode.abilities")

FIRST_SECONDS = 5.0
"""By then devices have been looked for and groups have been made."""
AGAIN_SECONDS = 3600.0
CAP_KILL = 5
"""Source: linux/capability.h."""
STATUS = Path("/proc/self/status")


@dataclass(frozen=True, slots=True, kw_only=True)
class Ability:
    """One thing that features need."""

    name: str
    """``set-power-limits``."""
    needed_by: tuple[str, ...]
    """Which features need it."""
    why_not: str
    """In one line, with what would help; empty where it can be done."""


class Abilities:
    """What one agent is able to do."""

    def __init__(self, probes: tuple[tuple[str, tuple[str, ...], Callable[[], str]], ...]) -> None:
        """`probes` are (name, features that need it, why not); each may block."""
        self._probes = probes
        self.all: tuple[Ability, ...] = ()
        """None before the first look."""

    async def run(self) -> None:
        """Look now and then, until cancelled."""
        await trio.sleep(FIRST_SECONDS)
        while True:
            before = {one.name: one.why_not for one in self.all}
            self.all = await trio.to_thread.run_sync(self.look, abandon_on_cancel=True)
            for one in self.all:
                if one.why_not and before.get(one.name) != one.why_not:
                    log.info("cannot", what=one.name, detail=one.why_not)
            await trio.sleep(AGAIN_SECONDS)

    def look(self) -> tuple[Ability, ...]:
        """Look at all of them."""
        return tuple(
            Ability(name=name, needed_by=needed_by, why_not=probe())
            for name, needed_by, probe in self._probes
        )

    def describe(self) -> list[dict[str, object]]:
        """For documents."""
        return [
            {
                "name": one.name,
                "is_able": not one.why_not,
                "needed_by": list(one.needed_by),
                "reason": one.why_not,
            }
            for one in self.all
        ]


def why_no_signals(status: Path = STATUS) -> str:
    """Why this agent cannot signal jobs of other users; empty where it can."""
    if os.geteuid() == 0:
        return ""
    try:
        lines = status.read_text(encoding="ascii").splitlines()
    except OSError as error:
        return f"{status}: {error.strerror}"
    effective = next((int(line.split()[1], 16) for line in lines if line.startswith("CapEff:")), 0)
    if effective >> CAP_KILL & 1:
        return ""
    return "it runs without CAP_KILL and not as root: it ends its own user's jobs alone"
