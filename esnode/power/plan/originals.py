"""The limit that each device would have without this agent. No I/O.

The agent needs this *original* to restore a device when its budget ends, and to respect a limit
that the site has chosen. A driver does not say who set a limit, so the agent tracks its own writes:

1. A device's original is the last requested limit that this agent did not write: the vendor's
  default, or the site's choice. A BMC's limit is not a request, and the hardware enforces it.
2. A limit is ours from the moment it is requested until shortly after a later one is read back.
3. The records are persisted before each write, so the same rules apply across restarts and reboots.
  A write proceeds without that if the disk is slow or fails.
4. An agent that cannot use its state directory holds the minimum without a record. Under a budget,
  a device that is found at its minimum therefore keeps its recorded original.
5. If an earlier agent capped the devices without records, their originals are their defaults.
"""

from collections.abc import Mapping
from dataclasses import field
from math import inf

from cluster.base.structs import dataclass
from esnode.model.readings.limits import LimitRange

_STALE_READ_SECONDS = 3.0
"""Concurrent polls can deliver a replaced limit this late."""
_ROUNDING_WATTS = 1
"""A driver may report a limit this far from the one that was written."""
_LIMITS_MAX = 8
"""The most known limits that are recorded for one device."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginalRecord:
    """What is persisted for one device."""

    original_watts: int
    known_watts: tuple[int, ...]
    """The limits that the device can have unless another program changes it."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Device:
    original_watts: int
    known: dict[int, float] = field(default_factory=dict)
    """The limits, in watts, that are no sign of another program, oldest first.

    Each maps to the time at which it expires (rule 2); `inf` while no later limit has replaced it.
    """
    seen_watts: int | None = None
    """The limit at the last poll; None before the first."""
    pending_watts: int | None = None
    """The last request, until it is read back."""
    is_assumed: bool = False
    """The device had no record, so its original is a guess."""


class OriginalLimits:
    """Distinguishes this agent's limits from those of other programs."""

    def __init__(
        self,
        records: Mapping[str, OriginalRecord],
        *,
        was_capped: bool = False,
        is_untracked: bool = False,
    ) -> None:
        """Start from the persisted records.

        `was_capped` enables rule 4. `is_untracked` enables rule 5: the devices may have limits from
        an earlier agent that `records` do not list.
        """
        self._was_capped = was_capped
        self._started_untracked = is_untracked
        """Never changes, unlike the property `is_untracked`, which ends with the first poll."""
        self._devices = {
            device: _Device(
                original_watts=record.original_watts, known=dict.fromkeys(record.known_watts, inf)
            )
            for device, record in records.items()
        }

    @property
    def is_untracked(self) -> bool:
        """Whether rule 5 has yet to be applied, because no device has been polled so far."""
        return self._started_untracked and not any(
            state.seen_watts for state in self._devices.values()
        )

    @property
    def records(self) -> dict[str, OriginalRecord]:
        """The state to persist."""
        return {
            device: OriginalRecord(
                original_watts=state.original_watts, known_watts=tuple(state.known)
            )
            for device, state in self._devices.items()
        }

    def watts(self, device: str) -> int | None:
        """Return a device's original limit; None before its limit was first read."""
        state = self._devices.get(device)
        return None if state is None else state.original_watts

    def is_assumed(self, device: str) -> bool:
        """Whether the device had no record, so that an older agent may have set its limit."""
        return device in self._devices and self._devices[device].is_assumed

    def correct(self, device: str, watts: int) -> None:
        """Replace an assumed original."""
        state = self._devices[device]
        state.original_watts = watts
        state.is_assumed = False

    def record_request(self, device: str, watts: int) -> None:
        """Record a limit that is about to be written."""
        if (state := self._devices.get(device)) is None:
            return
        state.pending_watts = watts
        # Remove the limit first, so that it is inserted as the newest.
        state.known.pop(watts, None)
        state.known[watts] = inf
        if len(state.known) > _LIMITS_MAX:
            oldest = next(known for known in state.known if known != state.seen_watts)
            del state.known[oldest]

    def record_poll(self, limits: LimitRange, watts: int, now: float) -> None:
        """Record a device's requested limit."""
        state = self._devices.get(limits.device)
        if state is None:
            default = limits.default_watts or max(limits.maximum_watts, watts)
            state = _Device(
                original_watts=default if self._started_untracked else watts, is_assumed=True
            )
            self._devices[limits.device] = state
            state.known[watts] = inf
        if (state.seen_watts, state.pending_watts, state.known) == (watts, None, {watts: inf}):
            return  # the usual poll: nothing has changed, and nothing can expire

        # Rules 4 and 5: the first limit seen may be ours although no record lists it.
        is_held_lowest = self._was_capped and watts == limits.minimum_watts
        if state.seen_watts is None and (self._started_untracked or is_held_lowest):
            state.known[watts] = inf

        # Drop the expired limits, and match the reading with the closest remaining one.
        state.known = {known: until for known, until in state.known.items() if now < until}
        nearest = min(state.known, key=lambda known: abs(known - watts), default=None)
        if nearest is None or abs(nearest - watts) > _ROUNDING_WATTS:
            # Rule 1: this agent did not write the limit.
            state.original_watts = watts
            state.is_assumed = False
            state.known[watts] = inf
            nearest = watts
        state.seen_watts = nearest

        # Rule 2: once the latest request is read back, the earlier limits expire.
        if state.pending_watts in (None, nearest) and state.known[nearest] == inf:
            state.pending_watts = None
            for known in state.known.keys() - {nearest}:
                state.known[known] = min(state.known[known], now + _STALE_READ_SECONDS)
