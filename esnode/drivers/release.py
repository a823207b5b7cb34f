"""Letting go of the GPUs on an operator's word, so that their driver can be unloaded.

Its own file because closing may hang with the driver: it is waited for so long and no longer, and
what is said in the end is what the process table says, not what was asked for. The word is kept on
disk until it is taken back, its time is over, or the machine starts anew: an upgrade restarts
services, and an agent that came back with the GPUs in its hands would spoil it. It must not know
what the GPUs are used for.
"""

import json
import math
from collections.abc import Callable
from functools import partial
from pathlib import Path

import structlog
import trio

from cluster.base.files import IdentityUnusable, replace_file
from cluster.base.structs import dataclass
from esnode.drivers.access import GpuAccess
from esnode.drivers.device_files import own_device_files
from esnode.runtime.clock import boottime_seconds

log = structlog.get_logger("esnode")

FILE = "gpus-let-go.json"

CLOSE_SECONDS = 3.0
"""A healthy driver closes within some milliseconds, one without persistence mode in a second."""
LOOK_SECONDS = 0.05
DISK_SECONDS = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """How it stands with the GPUs' device files."""

    left_seconds: float | None
    """How long this agent keeps its hands off; None while it does not."""
    files: tuple[str, ...]
    """What this agent itself has open."""
    trouble: str = ""
    """Why an agent that starts anew will not know of it."""


class Releasing:
    """The GPUs of one agent, in its hands or not."""

    def __init__(
        self,
        access: GpuAccess,
        state_folder: Path,
        read_boot_id: Callable[[], str],
        tell: Callable[[str], None],
    ) -> None:
        self._access = access
        self._path = state_folder / FILE
        self._read_boot_id = read_boot_id
        self._tell = tell

    async def let_go(self, seconds: float) -> Held:
        """Close them for so long, infinity for until `take_up`; how it stands then."""
        self._access.let_go(seconds)
        trouble = await self._write(partial(self._keep, seconds))
        with trio.move_on_after(CLOSE_SECONDS):
            await trio.to_thread.run_sync(self._access.close, abandon_on_cancel=True)
            while own_device_files():  # noqa: ASYNC110  # the kernel tells nobody
                await trio.sleep(LOOK_SECONDS)
        held = self.held(trouble)
        log.info("gpus_let_go", still_open=held.files)
        self._tell("GPUs let go by an operator" if not held.files else "GPUs are being let go")
        return held

    async def take_up(self) -> Held:
        """Use them again; the next discovery opens them."""
        trouble = await self._write(self._forget)
        self._access.take_up()
        log.info("gpus_taken_up")
        self._tell("GPUs taken up again")
        return self.held(trouble)

    def held(self, trouble: str = "") -> Held:
        """Ask the process table."""
        return Held(
            left_seconds=self._access.left_seconds, files=own_device_files(), trouble=trouble
        )

    def recall(self) -> None:
        """At the start, before any driver is opened: go on as the agent before was told."""
        try:
            kept = json.loads(self._path.read_text())
            until = kept["until_boottime_seconds"]
            is_of_this_boot = kept["boot_id"] == self._read_boot_id()
            left = math.inf if until is None else float(until) - boottime_seconds()
        except FileNotFoundError:
            return
        except (OSError, ValueError, KeyError, TypeError):
            log.warning("gpus_let_go_unreadable", file=str(self._path))
            return
        if is_of_this_boot and left > 0.0:
            self._access.let_go(left)
            log.warning("gpus_stay_let_go", resume="esnode release --resume")

    async def _write(self, change: Callable[[], str]) -> str:
        with trio.move_on_after(DISK_SECONDS):
            return await trio.to_thread.run_sync(change, abandon_on_cancel=True)
        return f"{self._path}: the disk has not answered for {DISK_SECONDS:g} s"

    def _keep(self, seconds: float) -> str:
        until = None if math.isinf(seconds) else boottime_seconds() + seconds
        words = {"boot_id": self._read_boot_id(), "until_boottime_seconds": until}
        try:
            replace_file(self._path, json.dumps(words).encode() + b"\n")
        except IdentityUnusable as error:
            return str(error)
        return ""

    def _forget(self) -> str:
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            return f"{self._path}: cannot be removed: {error.strerror}"
        return ""
