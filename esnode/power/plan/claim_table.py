"""The claims of this agent's controllers on GPU power limits, and each GPU's original. No I/O.

Thermal control, efficiency policies, jobs and calibration can each want a lower limit on the same
GPU. Each such *source* states an upper bound, its *claim*. The *original* is the limit to which the
GPU returns once every claim is released.

1. The first claim on a GPU records the original limit. Later claims share that original, and
   `esnode.power.plan.originals` corrects it.
2. The target is the lowest of the claims and the original. A claim counts once its source has
   committed it, which the source does after persisting it.
3. A released claim ends when the GPU has reached the target, or when a rack budget applies.
4. A lower limit set by another program becomes the original. After a restart, a limit is external
   only if it is below everything that any source persisted.
5. A pause or a restart never raises a limit.
"""

from collections.abc import Collection, Iterator
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.power.plan.arbiter import ClaimSource, LimitClaim, arbitrate

_HOLDERS = {
    ClaimSource.THERMAL: "thermal control",
    ClaimSource.POLICY: "a policy",
    ClaimSource.JOB: "a job",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceState:
    """A GPU's limit at the last poll."""

    enforced_watts: int
    upper_watts: int
    """The higher of the enforced limit and a pending one."""
    is_lowering: bool = False
    """The driver has accepted a lower limit that it does not enforce yet."""
    ceiling_watts: int | None = None
    """A lower limit that another program set while this agent ran."""
    is_ceiling_out_of_band: bool = False


@dataclass(slots=True, kw_only=True)
class Claim:
    """One source's upper bound on one GPU's limit."""

    watts: int
    is_released: bool = False
    committed: tuple[int, bool] | None = None
    """`watts` and `is_released` at the last commit."""
    resumed_watts: int | None = None
    """The value persisted before a restart, until it is compared with the device."""


@dataclass(slots=True, kw_only=True)
class GpuLimit:
    """Everything known about the limit of a GPU that has claims."""

    found_watts: int | None
    """The limit before the first claim; None if unknown."""
    external_watts: int | None = None
    """A lower limit that another program has set since then."""
    is_observed: bool = False
    """Whether `observe` has compared this entry with the device."""
    claims: dict[ClaimSource, Claim] = field(default_factory=dict)

    @property
    def original_watts(self) -> int | None:
        """The limit to return to. It rises again if another program lifts its lower limit."""
        return min(filter(None, (self.found_watts, self.external_watts)), default=None)

    def bound_watts(self, watts: int, is_released: bool, *, has_budget: bool) -> int:
        """Return the highest limit that a claim allows. A node cap applies the original itself."""
        if has_budget or (original := self.original_watts) is None:
            return watts
        return original if is_released else min(watts, original)


class LimitTable:
    """All claims on this node's GPUs.

    A source changes a claim with `claim` or `release`, persists that, and calls `commit`. Only then
    does `bounds` show the change. `finish` removes a released claim once its GPU is back at the
    target, or a budget applies.
    """

    def __init__(self) -> None:
        self.gpus: dict[str, GpuLimit] = {}
        self.unknown_originals: Collection[str] = ()
        """GPUs whose recorded original is only a lower bound, because a state file was lost."""

    def claims_of(self, source: ClaimSource) -> dict[str, Claim]:
        """Return a source's claims by GPU."""
        return {gpu: row.claims[source] for gpu, row in self.gpus.items() if source in row.claims}

    def claim(self, source: ClaimSource, gpu: str, watts: int, *, found_watts: int | None) -> None:
        """Add or change a claim. `found_watts` becomes the original if the GPU has no claim."""
        row = self.gpus.setdefault(gpu, GpuLimit(found_watts=found_watts))
        claim = row.claims.setdefault(source, Claim(watts=watts))
        claim.watts = watts
        claim.is_released = False

    def resume(
        self, source: ClaimSource, gpu: str, watts: int, original: int | None, *, lowest_watts: int
    ) -> None:
        """Restore a persisted claim, under which the limit may have fallen to `lowest_watts`.

        The files of older agents can disagree; the highest original is then the earliest.
        """
        row = self.gpus.setdefault(gpu, GpuLimit(found_watts=original))
        if source not in row.claims:  # otherwise only the controller restarted, not the agent
            row.found_watts = max(filter(None, (row.found_watts, original)), default=None)
            resumed_watts = None if row.is_observed else lowest_watts
            row.claims[source] = Claim(
                watts=watts, committed=(watts, False), resumed_watts=resumed_watts
            )

    def release(self, source: ClaimSource, gpu: str) -> None:
        """Begin to lift a claim; `finish` ends it."""
        self.gpus[gpu].claims[source].is_released = True

    def freeze(self, source: ClaimSource, gpu: str, watts: int) -> None:
        """Turn a released claim into an active one, with immediate effect."""
        claim = self.gpus[gpu].claims[source]
        claim.watts = watts
        claim.is_released = False
        claim.committed = (watts, False)

    def drop(self, source: ClaimSource, gpu: str) -> None:
        """Remove a claim without restoring anything."""
        if row := self.gpus.get(gpu):
            row.claims.pop(source, None)
            if not row.claims:
                del self.gpus[gpu]

    def commit(self, source: ClaimSource) -> None:
        """Let a source's changes take effect."""
        for claim in self.claims_of(source).values():
            claim.committed = claim.watts, claim.is_released

    def observe(self, gpu: str, device: DeviceState) -> None:
        """Adopt an external limit. Call only while no node cap can explain a low limit."""
        row = self.gpus[gpu]
        found = device.upper_watts
        row.is_observed = True
        row.external_watts = None if device.is_ceiling_out_of_band else device.ceiling_watts
        resumed = [
            claim.resumed_watts for claim in row.claims.values() if claim.resumed_watts is not None
        ]
        # Rule 4: no persisted claim explains such a low limit.
        if resumed and found < min(resumed):
            row.found_watts = min(found, row.found_watts or found)
        for claim in row.claims.values():
            if claim.resumed_watts is not None and claim.committed is not None:
                # Rule 5: a resumed claim must not raise the limit that the device has now.
                claim.watts = min(claim.watts, found)
                claim.resumed_watts = None
                committed_watts, is_released = claim.committed
                claim.committed = (min(committed_watts, found), is_released)

    def is_unverified(self, gpu: str) -> bool:
        """Whether a restored claim has yet to be compared with the device."""
        return any(claim.resumed_watts is not None for claim in self.gpus[gpu].claims.values())

    def bounds(self, gpu: str, *, has_budget: bool) -> Iterator[LimitClaim]:
        """Yield the committed claims on a GPU; the lowest is its target."""
        row = self.gpus[gpu]
        for source, claim in row.claims.items():
            if claim.committed is not None:
                watts = row.bound_watts(*claim.committed, has_budget=has_budget)
                yield LimitClaim(source=source, watts=watts)

    def finish(
        self, source: ClaimSource, gpu: str, device: DeviceState | None, *, has_budget: bool
    ) -> str:
        """End a released claim if the module's rule 3 allows it.

        Return a description of the GPU's limit afterwards, or an empty string if the claim must
        stay for now. `target` is the bound that applies once the claim is gone.
        """
        row = self.gpus[gpu]
        claim = row.claims[source]
        target = arbitrate(self.bounds(gpu, has_budget=has_budget))
        is_release_committed = claim.is_released and claim.committed == (claim.watts, True)
        if target is None or not is_release_committed:
            return ""
        if has_budget:
            outcome = "the rack power allocation applies again"
        elif device is None or device.is_lowering:
            return ""
        elif device.enforced_watts < min(target.watts, device.ceiling_watts or target.watts):
            return ""  # a rejected raise is retried indefinitely
        elif device.is_ceiling_out_of_band and device.upper_watts < target.watts:
            return ""  # the request must not outlast the BMC's limit
        elif device.ceiling_watts is not None and device.ceiling_watts <= target.watts:
            outcome = f"another program set the limit to {device.ceiling_watts} W"
        elif target.source is not source and not row.claims[target.source].is_released:
            holder = _HOLDERS.get(target.source, target.source.text)
            outcome = f"{holder} keeps the limit at {target.watts} W"
        elif row.found_watts is None or gpu in self.unknown_originals:
            outcome = (
                f"the limit stays at {device.enforced_watts} W because the original is unknown"
            )
        else:
            outcome = f"restored to {device.enforced_watts} W"
        self.drop(source, gpu)
        return outcome
