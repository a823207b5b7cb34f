"""Defects of healthy machines that keep an agent from sensing or acting well."""

import random
from collections.abc import Callable, Sequence
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.codes import ReasonCode
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRefused
from esnode.power.enforce.setter import LimitsRead, LimitsSet, ReadLimits, Reply, Request, SetLimits

KINDS = ("slow-disk", "slow-driver", "gaps", "ripple")
STALL = "stalled-driver"
_FSYNC_SECONDS = 1.2
_READ_SECONDS = 0.005
_WRITE_SECONDS = 0.02
"""Of one NVML call. A slow driver serves one call at a time."""
_READS_PER_POLL = 5
_READS_PER_WRITE = 4
_GAPS_RATIO = 0.9
"""A job with short gaps is throttled at this part of its limit. As on AMD, polls have no flag."""
_RIPPLE_RATIO = 0.15
_TIMEOUT = "an earlier call has not returned"


@dataclass(slots=True, eq=False)
class Defects:
    """One machine's present defects. They act between the agent and its setter or disk."""

    active: set[str] = field(default_factory=set)
    rng: random.Random = field(default_factory=lambda: random.Random(0))

    def fsync_seconds(self) -> float:
        """Return the extra duration of a ledger write."""
        return _FSYNC_SECONDS if "slow-disk" in self.active else 0.0

    def call_seconds(self, request: Request, gpus: Sequence[str]) -> float:
        """Return the extra duration of a request to the setter."""
        if "slow-driver" not in self.active:
            return 0.0
        if isinstance(request, SetLimits):
            return len(request.limits) * (_WRITE_SECONDS + _READS_PER_WRITE * _READ_SECONDS)
        return len(gpus) * _READS_PER_POLL * _READ_SECONDS

    def answer(
        self, request: Request, gpus: Sequence[str], ask: Callable[[Request], Reply]
    ) -> Reply:
        """Return the setter's reply, as the defects change it."""
        if STALL in self.active and isinstance(request, ReadLimits | SetLimits):
            return _timed_out(request, gpus)
        reply = ask(request)
        if self.active and isinstance(reply, LimitsRead):
            return replace(reply, limits=tuple(map(self._distorted, reply.limits)))
        return reply

    def _distorted(self, poll: EnforcedLimit) -> EnforcedLimit:
        if poll.draw_watts is None:
            return poll
        watts = float(poll.draw_watts)
        if "gaps" in self.active:
            watts *= _GAPS_RATIO if poll.is_held_back else 1.0
            poll = replace(poll, is_held_back=None, clock_megahertz=None)
        if "ripple" in self.active:
            watts *= 1 + self.rng.uniform(-_RIPPLE_RATIO, _RIPPLE_RATIO)
        return replace(poll, draw_watts=round(watts))


def _timed_out(request: ReadLimits | SetLimits, gpus: Sequence[str]) -> Reply:
    if isinstance(request, SetLimits):
        outcomes = (
            LimitRefused(
                device=limit.device,
                asked_watts=limit.watts,
                enforced_watts=None,
                reason=_TIMEOUT,
                may_have_applied=True,
            )
            for limit in request.limits
        )
        return LimitsSet(outcomes=tuple(outcomes))
    code = ReasonCode.TIMED_OUT.value
    return LimitsRead(
        limits=tuple(
            EnforcedLimit(device=gpu, enforced_watts=None, requested_watts=None) for gpu in gpus
        ),
        absent=tuple(Absence(what=f"limit:{gpu}", reason=_TIMEOUT, code=code) for gpu in gpus),
    )
