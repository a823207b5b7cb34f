"""Applies the power and clock limits of policies. A limit is persisted before it is written."""

from collections.abc import Mapping
from dataclasses import field
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.base.state_file import StateFile
from esnode.control.claimed_limits import ClaimedLimits
from esnode.control.guardrails.types import POLICY
from esnode.control.policy.authorizer import READ_BACK_SECONDS
from esnode.control.policy.dependencies import PolicyDependencies
from esnode.control.polling import wait_for
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter.messages import ClockLimitResult
from esnode.power.plan.arbiter import ClaimSource

CLOCK_REFRESH_SECONDS = 60.0
"""A driver reload drops clock limits, and they cannot be read back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedLimits:
    """The limits that a restarted agent must keep or release, by GPU."""

    watts: dict[str, int] = field(default_factory=dict)
    original_watts: dict[str, int] = field(default_factory=dict)
    megahertz: dict[str, int] = field(default_factory=dict)


class _ClockAttempt(NamedTuple):
    megahertz: int | None
    """None for an attempt to lift the limit."""
    at_seconds: float


class PolicyLimits:
    """Moves the devices towards the wanted limits, and releases all others."""

    def __init__(self, deps: PolicyDependencies) -> None:
        self._deps = deps
        self.file = StateFile(deps.folder / "limits.json", SavedLimits)
        self.power = ClaimedLimits(deps.power, ClaimSource.POLICY, "efficiency policy")
        self.megahertz: dict[str, int] = {}
        """Clock limits that the devices accepted."""
        self.clock_errors: dict[str, str] = {}
        self._to_release: dict[str, int] = {}
        """Clock limits that may be in force, including those with an unknown result."""
        self._attempts: dict[str, _ClockAttempt] = {}
        """The last write of each GPU's clock limit. It is repeated after
        `CLOCK_REFRESH_SECONDS`.
        """

    async def load(self) -> None:
        """Restore the claims of the previous run."""
        saved = await self.file.load()
        self.power.report_damaged_file(self.file.damaged_copy)
        self._to_release = dict(saved.megahertz)
        for gpu, watts in saved.watts.items():
            self.power.resume(gpu, watts, saved.original_watts.get(gpu))
        await self.power.write()

    async def sync(self, watts: Mapping[str, int], megahertz: Mapping[str, int]) -> None:
        """Apply the limits. While policies are paused, nothing is lowered or raised.

        A freeze lifts the limits where a budget bounds the GPUs, and is a pause elsewhere.
        """
        rules = self._deps.executor.guardrails
        is_paused = rules.pause_of(POLICY.name) is not None
        # A pause that is not local comes from a freeze. A governor means that a budget applies.
        if is_paused and self._deps.power.governor and not rules.local_pause_of(POLICY.name):
            is_paused = False
            watts = {}
            megahertz = {}
        if is_paused:
            for gpu in list(self.power.claims):
                self.power.freeze(gpu)
        else:
            await self._claim_power(watts)
            for gpu in {**self._to_release, **self._attempts, **megahertz}:
                await self._sync_clock(gpu, megahertz.get(gpu))
        for gpu, outcome in await self.power.write():
            await self._announce(gpu, f"policy limit lifted: {outcome}")
        await self._save()

    async def _announce(self, gpu: str, change: str) -> None:
        self._deps.emit(f"{gpu} {change}")
        await self._deps.executor.audit_event(f"GPU {gpu} {change}", target=gpu)

    async def read_back(self, gpu: str, watts: int) -> tuple[bool, str]:
        """Wait for a power limit to take effect; return whether it did, and a description."""

        def is_in_force() -> bool:
            current = self.power.in_force_watts(gpu)
            return current is not None and current <= watts

        if await wait_for(is_in_force, READ_BACK_SECONDS):
            return True, f"power limited to {watts} W"
        return False, self.power.refusal(gpu) or self.file.error or "the limit did not change"

    async def _claim_power(self, desired: Mapping[str, int]) -> None:
        """Claim the desired limits and release the others. `sync` writes them afterwards."""
        new = desired.keys() - self.power.claims.keys()
        for gpu in self.power.claims.keys() - desired.keys():
            self.power.update_target(gpu, None)
        for gpu, watts in desired.items():
            if watts != self.power.watts(gpu) and (current := await self.power.poll(gpu)):
                self.power.claim(gpu, watts, current)
        if not await self._save():
            # A limit that is not on disk would never be lifted after a crash, so do not write it.
            for gpu in new:
                self.power.forget(gpu)

    async def _sync_clock(self, gpu: str, megahertz: int | None) -> None:
        """Set a GPU's clock limit, or lift it if `megahertz` is None.

        The same request is repeated at most every `CLOCK_REFRESH_SECONDS`. `_to_release` lists the
        GPUs that may have a limit from this agent, and is persisted before a limit is written.
        """
        now = self._deps.executor.now
        attempt = self._attempts.get(gpu)
        is_recent = attempt is not None and now - attempt.at_seconds < CLOCK_REFRESH_SECONDS
        if attempt and is_recent and attempt.megahertz == megahertz:
            return
        may_be_locked = gpu in self._to_release
        if megahertz is not None:
            self._to_release[gpu] = megahertz
            if not await self._save():
                return
        self._attempts[gpu] = _ClockAttempt(megahertz, now)
        if gpu in self._to_release:
            result = await self._write_clock(gpu, megahertz)
            if result.error:
                self.clock_errors[gpu] = f"cannot change the clock limit of {gpu}: {result.error}"
                # Neither this write nor an earlier one can have left a limit to lift.
                if not (result.may_have_changed or may_be_locked):
                    del self._to_release[gpu]
                return
        self.clock_errors.pop(gpu, None)
        if megahertz is not None:
            self.megahertz[gpu] = megahertz
            return
        del self._attempts[gpu]
        self.megahertz.pop(gpu, None)
        if self._to_release.pop(gpu, None):
            await self._announce(gpu, "policy clock limit lifted")

    async def _write_clock(self, gpu: str, megahertz: int | None) -> ClockLimitResult:
        hardware = self._deps.power.hardware
        mode = self._deps.config.power_control
        if not isinstance(hardware, CapWriter):
            return ClockLimitResult(error=hardware.reason, may_have_changed=False)
        if mode != "enforce":
            return ClockLimitResult(error=f"power_control is {mode}", may_have_changed=False)
        return await hardware.set_clock_limit(gpu, megahertz)

    async def _save(self) -> bool:
        """Persist the limits, and return whether that succeeded."""
        holds = self.power.claims.items()
        return await self.file.save(
            SavedLimits(
                watts={gpu: self.power.persisted_watts(gpu, hold) for gpu, hold in holds},
                original_watts=dict(self.power.original_watts),
                megahertz=dict(self._to_release),
            )
        )
