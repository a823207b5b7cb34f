"""Notices a node that keeps rebooting.

Such a node is back before its peers announce its failure, and looks healthy between two crashes.
"""

from collections.abc import Callable, Iterator
from math import inf
from pathlib import Path
from typing import NamedTuple

import trio

from cluster.base.structs import replace
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.state_file import StateFile

REBOOTS_MIN = 3
STEADY_SECONDS = 3600.0
"""A boot that lasts this long ends the series."""
_BOOTS_MAX = 1000
_RETRY_SECONDS = 5.0


class _Boot(NamedTuple):
    boot_id: str
    first_seen_unix_seconds: float


class RebootMonitor:
    """Stores the current series of boots, each of which began soon after the one before."""

    def __init__(
        self, state_folder: Path, read_boot_id: Callable[[], str], unix_clock: Callable[[], float]
    ) -> None:
        self._file = StateFile(state_folder / "boots.json", list[_Boot])
        self._read_boot_id = read_boot_id
        self._unix_clock = unix_clock
        self._boots: list[_Boot] = []

    async def run(self) -> None:
        """Record this boot, and retry until that is durable."""
        boots = await self._file.load()
        boot = _Boot(await trio.to_thread.run_sync(self._read_boot_id), self._unix_clock())
        if not boots or boots[-1].boot_id != boot.boot_id:
            boots = [*boots[1 - _BOOTS_MAX :], boot] if self._is_recent(boots) else [boot]
        self._boots = boots
        while True:
            is_saved = await self._file.save(boots)
            await trio.sleep(inf if is_saved else _RETRY_SECONDS)

    def conditions(self) -> Iterator[Condition]:
        """Yield the warning. It dates from the first reboot, so that it is sent without delay."""
        reboots = self._boots[1:]
        if len(reboots) < REBOOTS_MIN or not self._is_recent(reboots):
            return
        first, last = reboots[0].first_seen_unix_seconds, reboots[-1].first_seen_unix_seconds
        minutes = max(1, round((last - first) / 60))
        message = f"The node has rebooted {len(reboots)} times within {minutes} min"
        condition = Condition.of(ConditionKind.REBOOT_LOOP, message)
        yield replace(condition, since_unix_seconds=int(first))

    def _is_recent(self, boots: list[_Boot]) -> bool:
        if not boots:
            return False
        return abs(self._unix_clock() - boots[-1].first_seen_unix_seconds) < STEADY_SECONDS
