"""Holds the limits that thermal control, policies, jobs and calibration claim.

A *claim* is an upper bound that one of those sources puts on one GPU's power limit, and the lowest
claim wins. The *original* is the limit that the GPU would have without this agent. The *governor*
is the task that enforces the node's part of a rack's power budget.

`esnode.power.plan.claim_table` has the rules. Under a rack budget the governor applies the claims
within a second; without one, `sync` writes them. Nothing is written after startup until it is known
which case applies.
"""

from typing import TYPE_CHECKING, Protocol

import trio

from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.node.dependencies import MachineHardware, PowerDependencies
from esnode.power.plan.arbiter import ClaimSource, LimitClaim
from esnode.power.plan.claim_table import DeviceState, LimitTable

if TYPE_CHECKING:
    from pathlib import Path


class _RackPower(Protocol):
    """The part of `PowerController` that decides which component writes the limits."""

    hardware: MachineHardware
    deps: PowerDependencies

    @property
    def governor(self) -> object: ...
    @property
    def static_reason(self) -> str: ...


class LimitManager:
    """Owns the node's limit table, and applies it whenever no governor does.

    A controller changes its claims in `table`, persists them, and calls `sync`. The node is then in
    one of three cases:

    - It has a budget (`has_budget`). `sync` passes the claims to the planner, and the governor
      writes them.
    - It is known to have no cap (`is_uncapped`). `sync` writes the claims, and restores a GPU's
      original limit when its last claim is released.
    - Neither is known. No original limit is restored, because that could exceed a cap that is still
      in force.
    """

    def __init__(self, power: _RackPower) -> None:
        self._power = power
        self._lock = trio.Lock()
        self.table = LimitTable()
        self.damaged_files: dict[ClaimSource, Path] = {}
        """State files that were set aside. The original limits in them are lost."""

    @property
    def writer(self) -> CapWriter | None:
        """The node's cap writer; None without controllable hardware."""
        hardware = self._power.hardware
        return hardware if isinstance(hardware, CapWriter) else None

    @property
    def has_budget(self) -> bool:
        """Whether the rack power governor writes this node's limits."""
        return self._power.governor is not None

    @property
    def is_uncapped(self) -> bool:
        """Whether it is known that no node cap applies. Until then a share may be in force."""
        if self.writer is None or self.has_budget or self._power.static_reason:
            return False
        return self._power.deps.gate.is_open and self.writer.devices.cap_watts is None

    def device(self, gpu: str) -> DeviceState | None:
        """Return a GPU's limit at the last poll; None if unknown."""
        if self.writer is None:
            return None
        devices = self.writer.devices
        view = next((view for view in devices.views() if view.range.device == gpu), None)
        enforced = None if view is None else view.enforced_watts
        if enforced is None:
            return None
        return DeviceState(
            enforced_watts=enforced,
            upper_watts=devices.upper_bound_watts(gpu) or enforced,
            is_lowering=devices.pending_lower_watts(gpu) is not None,
            ceiling_watts=devices.external_writers.ceiling_watts(gpu),
            is_ceiling_out_of_band=devices.external_writers.is_ceiling_out_of_band(gpu),
        )

    def job_limit_watts(self, gpu: str) -> int | None:
        """Return the limit that a GPU's job asked for, if any."""
        claim = self.table.claims_of(ClaimSource.JOB).get(gpu)
        return claim.watts if claim else None

    def errors(self, source: ClaimSource | None = None) -> list[str]:
        """Name the GPUs that a damaged state file, of one source or any, may have left too low."""
        gpus = ", ".join(self._unknown_originals())
        return [
            f"the original power limit is unknown for {gpus}, because a state file was damaged. "
            "Once no policy, job or thermal limit applies, reset the limit with `nvidia-smi -pl`. "
            f"To keep the lower limit, delete {path} and restart the agent"
            for owner, path in self.damaged_files.items()
            if gpus and source in (None, owner)
        ]

    async def sync(self, source: ClaimSource, reason: str) -> dict[str, str]:
        """Commit a source's claims and apply the table; describe each claim that ended, by GPU."""
        writer = self.writer
        table = self.table
        if writer is None:
            return {}
        if not table.claims_of(source) and source not in writer.devices.claim_sources:
            return {}
        table.commit(source)
        async with self._lock:
            if self._writes_limits(writer):
                await writer.poll()
            self._reconcile_originals(writer)
            if self.is_uncapped:
                # Under a cap, a low limit is the budget's and must not become the original.
                for gpu in table.gpus:
                    if device := self.device(gpu):
                        table.observe(gpu, device)
            self._reconcile_originals(writer)
            self._submit_claims(writer)
            if self._writes_limits(writer):
                await writer.rebalance(reason, source.text)

            table.unknown_originals = self._unknown_originals()
            outcomes = {
                gpu: table.finish(source, gpu, self.device(gpu), has_budget=self.has_budget)
                for gpu in table.claims_of(source)
            }
            self._submit_claims(writer)  # again, without the claims that have just ended
            if self.is_uncapped:
                # The limit of a GPU without claims belongs to the administrator again.
                for gpu in outcomes.keys() - table.gpus.keys():
                    writer.devices.external_writers.forget(gpu)
        return {gpu: outcome for gpu, outcome in outcomes.items() if outcome}

    async def restore_defaults(self, reason: str) -> bool:
        """End the node cap and set the original limits; return whether every device accepted.

        Claims, and lower limits that other programs set, stay in force.
        """
        if (writer := self.writer) is None:
            return True
        devices = writer.devices
        async with self._lock:
            await writer.poll()
            self._reconcile_originals(writer)
            limits = devices.restored_limits()
            devices.set_cap(None)
            await writer.write(limits, reason)
            written = {limit.device for limit in limits}
            for device in written - self.table.gpus.keys():
                devices.external_writers.forget(device)
        refusals = (view.refusal for view in devices.views() if view.range.device in written)
        return writer.error is None and not any(refusals)

    def _reconcile_originals(self, writer: CapWriter) -> None:
        """Reconcile the table's original limits with the persisted ones.

        The limit that a claim found on a GPU may have been set by a budget, so the persisted
        original takes precedence.
        """
        if (originals := writer.devices.originals) is None:
            return
        for gpu, row in self.table.gpus.items():
            watts = originals.watts(gpu)
            found = row.found_watts
            if watts is None or (found is None and originals.is_assumed(gpu)):
                continue
            resumed = [
                claim.resumed_watts
                for claim in row.claims.values()
                if claim.resumed_watts is not None
            ]
            if found and resumed and originals.is_assumed(gpu) and watts >= min(resumed):
                # The assumed original may be a limit that an older agent set for this claim.
                watts = max(watts, found)
                originals.correct(gpu, watts)
            row.found_watts = watts

    def _writes_limits(self, writer: CapWriter) -> bool:
        """Whether this class writes the limits, because no governor does.

        A node with an unusable ledger has a cap but no governor.
        """
        if self.has_budget or self._power.static_reason:
            return False
        return self.is_uncapped or writer.devices.cap_watts is not None

    def _submit_claims(self, writer: CapWriter) -> None:
        """Replace the planner's claims by the table's committed ones."""
        claims: dict[ClaimSource, dict[str, LimitClaim]] = {
            source: {} for source in writer.devices.claim_sources
        }
        lowest = {view.range.device: view.range.minimum_watts for view in writer.devices.views()}
        for gpu in self.table.gpus:
            if self.is_uncapped and self.table.is_unverified(gpu):
                continue  # the current limit is unknown, so any write might raise it
            for bound in self.table.bounds(gpu, has_budget=not self.is_uncapped):
                watts = max(bound.watts, lowest.get(gpu, 0))
                claims.setdefault(bound.source, {})[gpu] = LimitClaim(
                    source=bound.source, watts=watts
                )
        for source, by_gpu in claims.items():
            writer.devices.claim(source, by_gpu)

    def _unknown_originals(self) -> list[str]:
        """Return the GPUs whose original limit is in doubt because a state file was damaged.

        Without the file, a limit below the default may be the site's choice or this agent's own.
        """
        if not (self.damaged_files and self.writer and self.is_uncapped):
            return []
        unknown = []
        for view in self.writer.devices.views():
            limits = view.range
            row = self.table.gpus.get(view.range.device)
            watts = row.original_watts if row else view.enforced_watts
            default_watts = limits.default_watts or limits.maximum_watts
            if limits.kind == "gpu" and watts is not None and watts < default_watts:
                unknown.append(limits.device)
        return unknown
