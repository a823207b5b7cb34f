"""Probes the host capabilities that controllers need, at startup and hourly.

Probes are read-only. They expose a controller that is in enforce mode but cannot act.
"""

import os
from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from cluster.base.structs import dataclass
from esnode.base.thread_pools import thread_pool
from esnode.model.documents.control import HostAbility

log = structlog.get_logger("esnode.abilities")

INITIAL_DELAY_SECONDS = 5.0
"""Allows time for device discovery and cgroup setup."""
PROBE_INTERVAL_SECONDS = 3600.0
_RETRY_SECONDS = 20.0
"""The first interval after a failed probe, since a driver or the power helper may be starting."""
CAP_KILL = 5
"""Source: linux/capability.h."""
STATUS = Path("/proc/self/status")


@dataclass(frozen=True, slots=True, kw_only=True)
class HostCapability:
    """Result of one capability probe."""

    name: str
    """For example ``set-power-limits``."""
    needed_by: tuple[str, ...]
    """Controller names."""
    reason: str
    """Cause and remedy if unavailable; otherwise empty."""


class CapabilityProber:
    """Periodically probes the agent's capabilities."""

    def __init__(self, probes: tuple[tuple[str, tuple[str, ...], Callable[[], str]], ...]) -> None:
        """`probes` holds (name, controllers, blocking function that returns an error or "")."""
        self._probes = probes
        self.all: tuple[HostCapability, ...] = ()
        """Empty before the first probe."""

    async def run(self) -> None:
        """Probe periodically until cancelled."""
        await trio.sleep(INITIAL_DELAY_SECONDS)
        retry_seconds = _RETRY_SECONDS
        while True:
            before = {capability.name: capability.reason for capability in self.all}
            self.all = await trio.to_thread.run_sync(
                self.probe, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
            for capability in self.all:
                if capability.reason and before.get(capability.name) != capability.reason:
                    # Log filters may rely on the documented event name and its keys.
                    log.info(
                        "cannot",
                        what=capability.name,
                        detail=capability.reason,
                        summary=f"the capability {capability.name} is missing, so the agent "
                        "skips the actions that need it",
                    )
            has_failure = any(capability.reason for capability in self.all)
            await trio.sleep(retry_seconds if has_failure else PROBE_INTERVAL_SECONDS)
            retry_seconds = min(2 * retry_seconds, PROBE_INTERVAL_SECONDS)

    def probe(self) -> tuple[HostCapability, ...]:
        """Run every probe."""
        return tuple(
            HostCapability(name=name, needed_by=needed_by, reason=probe())
            for name, needed_by, probe in self._probes
        )

    def describe(self) -> list[HostAbility]:
        """Return the latest results as JSON."""
        return [
            {
                "name": capability.name,
                "is_able": not capability.reason,
                "needed_by": list(capability.needed_by),
                "reason": capability.reason,
            }
            for capability in self.all
        ]


def signal_permission_error(status: Path = STATUS) -> str:
    """Return why the agent cannot signal other users' jobs, or "" if it can."""
    if os.geteuid() == 0:
        return ""
    try:
        lines = status.read_text(encoding="ascii").splitlines()
    except OSError as error:
        return f"{status}: {error.strerror}"
    effective = next((int(line.split()[1], 16) for line in lines if line.startswith("CapEff:")), 0)
    if effective & (1 << CAP_KILL):
        return ""
    return "the agent is not root and lacks CAP_KILL, so it can stop only its own user's jobs"
