"""Releases the GPUs on request, so that their kernel driver can be unloaded.

Closing may hang, so it has a timeout and the result is read from procfs. A release persists until
it is resumed, expires or the node reboots, because upgrades often restart the agent.
"""

import json
import math
from collections.abc import Callable
from functools import partial
from pathlib import Path

import structlog
import trio

from cluster.base.files import CredentialsError, replace_file
from cluster.base.structs import dataclass
from esnode.base.clock import boottime_seconds
from esnode.base.thread_pools import thread_pool
from esnode.drivers.access import UNKNOWN_USER, GpuAccess
from esnode.drivers.device_files import own_device_files

log = structlog.get_logger("esnode")

FILE = "gpus-let-go.json"

CLOSE_SECONDS = 3.0
"""A healthy driver closes within some milliseconds, one without persistence mode in a second."""
POLL_SECONDS = 0.05
DISK_SECONDS = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuReleaseStatus:
    """GPU release status."""

    left_seconds: float | None
    """Time until the release ends; None if not released."""
    files: tuple[str, ...]
    """Device files that the agent still has open."""
    error: str = ""
    """Why the change could not be persisted."""


class GpuReleaseManager:
    """Releases and reacquires the agent's GPUs."""

    def __init__(
        self,
        access: GpuAccess,
        state_folder: Path,
        read_boot_id: Callable[[], str],
        notify: Callable[[str], None],
    ) -> None:
        self._access = access
        self._path = state_folder / FILE
        self._read_boot_id = read_boot_id
        self._notify = notify

    async def release(self, seconds: float, *, by: str = UNKNOWN_USER) -> GpuReleaseStatus:
        """Release the GPUs for `seconds` (infinity: until `end_release`) and return the status."""
        self._access.block(seconds, by=by)
        error = await self._write(partial(self._persist, seconds, by))
        with trio.move_on_after(CLOSE_SECONDS):
            await trio.to_thread.run_sync(
                self._access.close, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
            while own_device_files():  # noqa: ASYNC110  # no event to wait on
                await trio.sleep(POLL_SECONDS)
        status = self.held(error)
        log.info("gpus_let_go", still_open=status.files)
        self._notify(
            f"GPUs released by {by}" if not status.files else f"GPU release by {by} in progress"
        )
        return status

    async def end_release(self, *, by: str = UNKNOWN_USER) -> GpuReleaseStatus:
        """End the release. The next discovery reopens the GPUs."""
        error = await self._write(self._forget)
        self._access.allow()
        log.info("gpus_taken_up")
        self._notify(f"GPU access resumed by {by}")
        return self.held(error)

    def held(self, error: str = "") -> GpuReleaseStatus:
        """Return the status, reading open files from procfs."""
        return GpuReleaseStatus(
            left_seconds=self._access.left_seconds, files=own_device_files(), error=error
        )

    def restore(self) -> None:
        """Restore a persisted release. Call at startup, before opening any driver."""
        try:
            stored = json.loads(self._path.read_text())
            until = stored["until_boottime_seconds"]
            is_of_this_boot = stored["boot_id"] == self._read_boot_id()
            left = math.inf if until is None else float(until) - boottime_seconds()
        except FileNotFoundError:
            return
        except OSError, ValueError, KeyError, TypeError:
            log.warning("gpus_let_go_unreadable", file=str(self._path))
            return
        if is_of_this_boot and left > 0.0:
            self._access.block(left, by=str(stored.get("by", UNKNOWN_USER)))
            log.warning("gpus_stay_let_go", resume="esnode release --resume")

    async def _write(self, change: Callable[[], str]) -> str:
        with trio.move_on_after(DISK_SECONDS):
            return await trio.to_thread.run_sync(
                change, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
        return f"{self._path}: disk I/O timed out after {DISK_SECONDS:g} s"

    def _persist(self, seconds: float, by: str) -> str:
        until = None if math.isinf(seconds) else boottime_seconds() + seconds
        document = {"boot_id": self._read_boot_id(), "until_boottime_seconds": until, "by": by}
        try:
            replace_file(self._path, json.dumps(document).encode() + b"\n")
        except CredentialsError as error:
            return str(error)
        return ""

    def _forget(self) -> str:
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            return f"{self._path}: cannot be removed: {error.strerror}"
        return ""
