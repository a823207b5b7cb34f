"""The limited devices of this machine: what is in force, what may still show, what to write next.

Pure; `now` is handed in. Its own file because it keeps one promise for the core: a cap that is said
to be in force bounds all that the devices can draw together, also while limits move. So a device is
raised only as far as the highest limits of the last settle time of all devices leave room under
the cap: after a lowering of another it waits. Limits that fill a cap only in part count as the
whole cap. It must not know how devices are asked, nor who wants the cap.
"""

from collections.abc import Iterable, Mapping

from cluster.base.structs import replace
from esnode.power.device_view import DeviceView
from esnode.power.draws import DeviceLoad, Draws
from esnode.power.limits.arbiter import Claim, Source, arbitrate, narrow
from esnode.power.limits.external_writers import SETTLE_SECONDS, Finding, ForeignWriters
from esnode.power.limits.rejected_raises import TRY_WATTS, RefusedRaises
from esnode.power.limits.settling import has_come_down_unheard
from esnode.power.limits.split import (
    Chassis,
    NodePart,
    bound_watts,
    floor_watts,
    maximum_watts,
    split,
)
from esnode.power.limits.supply import Efficiency
from esnode.power.limits.uncapped_load import Rest
from esnode.power.uncapped_load import EFFICIENCY, Besides
from esnode.readings.limits import EnforcedLimit, Limit, LimitOutcome, LimitRange, LimitRefused


class Devices:
    """All limited devices of one machine."""

    def __init__(
        self,
        *,
        settle_seconds: float,
        rest_watts: int | None,
        efficiency: Efficiency = EFFICIENCY,
    ) -> None:
        """Begin; `rest_watts` is an operator's figure for everything without a limit."""
        self.settle_seconds = settle_seconds
        self.efficiency = efficiency
        self._besides = Besides(rest_watts, efficiency)
        self.foreign = ForeignWriters(settle_seconds=max(settle_seconds, SETTLE_SECONDS))
        self._ranges: dict[str, LimitRange] = {}
        self._limits: dict[str, EnforcedLimit] = {}
        self._peaks: dict[str, list[tuple[float, int]]] = {}
        self.draws = Draws(settle_seconds)
        self._refusals: dict[str, LimitRefused] = {}
        self._raises = RefusedRaises()
        self._gpus: Mapping[str, bool] = {}
        self._lost: Mapping[str, str] = {}
        self._claims: dict[tuple[Source, str], Claim] = {}
        self.weights: Mapping[str, int] = {}  # in what is short; those not named weigh 1
        self.cap_watts: int | None = None
        """What was last asked for, of the whole machine at its inlet."""
        self.lowered_seconds: float | None = None
        """When a device has last taken a lower limit, as far as that is known; else was seen to."""
        self.is_raise_waiting = False
        """A device could be raised once another has settled."""

    def claim(self, source: Source, claims: Mapping[str, Claim]) -> None:
        """All that a source holds down now, by device; what it held before and does not is free.

        Without a cap a device that is claimed is set to what its claims leave, up or down, and no
        other is touched: so whoever claims never asks for more than was there before.
        """
        others = {key: claim for key, claim in self._claims.items() if key[0] is not source}
        self._claims = others | {(source, device): claim for device, claim in claims.items()}

    # -- what is there ----------------------------------------------------------------------------

    def found(self, ranges: Iterable[LimitRange], *, lost: Mapping[str, str] | None = None) -> None:
        """These take limits, GPUs are lost for these reasons; who was found stays: it draws."""
        self._lost = lost or {}
        self._ranges = self._ranges | {one.device: one for one in ranges}
        if self._ranges:
            self._besides.count_gpus(sum(one.kind == "gpu" for one in self._ranges.values()))

    def saw_gpus(self, gpus: Mapping[str, bool]) -> None:
        """The GPUs that this machine has; for each, whether it says that it takes no limit."""
        self._gpus = gpus

    @property
    def unbounded(self) -> tuple[str, ...]:
        """GPUs that nothing bounds, a line for each: so nothing bounds the machine."""
        lost = (f"{gpu}: does not answer ({why})" for gpu, why in self._lost.items())
        return (*lost, *self._besides.uncounted(self._gpus, self._ranges))

    @property
    def is_any_settable(self) -> bool:
        """Whether this machine can hold a cap at all."""
        return any(part.is_settable for part in self.parts())

    @property
    def rest(self) -> Rest:
        """What the meter shows besides the devices."""
        return self._besides.rest

    @property
    def chassis(self) -> Chassis:
        """Everything without a limit, at its most."""
        return self._besides.chassis

    @property
    def lowest_watts(self) -> int:
        """The lowest cap that this machine can keep, also while fans and processors work hard."""
        return floor_watts(self.parts(), self.chassis)

    @property
    def highest_watts(self) -> int:
        """What this machine can draw at most, also once nobody of this agent claims any more."""
        free = tuple(self._part(one, is_free=True) for one in self._ranges.values())
        return maximum_watts(free, self.chassis)

    @property
    def in_force_watts(self) -> int | None:
        """The cap that bounds the draw by what the devices obey now; None while one is unknown."""
        bound = None if self.unbounded else bound_watts(self.parts(), self.chassis)
        if bound is None or self.cap_watts is None:
            return bound
        return max(bound, self.cap_watts)

    @property
    def is_held_above(self) -> bool:
        """Whether somebody keeps devices so high that the others cannot make room for them."""
        given_up = any(map(self.foreign.is_given_up, self._ranges))
        return given_up and self.cap_watts is not None and self.lowest_watts > self.cap_watts

    def drawn_watts(self, now: float) -> int | None:
        """What the machine may draw by devices that do not keep their limits; None where all do."""
        drawn = {device: self.draws.obedience.drawn_watts(device, now) for device in self._ranges}
        if not any(drawn.values()):
            return None
        counted = tuple(
            replace(part, enforced_watts=max(part.enforced_watts, drawn[part.range.device] or 0))
            if part.enforced_watts is not None
            else part
            for part in self.parts()
        )
        return bound_watts(counted, self.chassis)

    @property
    def is_draw_measured(self) -> bool:
        """Whether each device was seen to draw no more than its limit since it has it."""
        return bool(self._ranges) and all(map(self.draws.obedience.is_measured, self._ranges))

    def views(self) -> tuple[DeviceView, ...]:
        """The devices, for people."""
        return tuple(
            DeviceView(
                range=limits,
                enforced_watts=self._enforced(device),
                draw_watts=None if (load := self.draws.newest(device)) is None else load.draw_watts,
                set_by=self._set_by(device),
                is_given_up=self.foreign.is_given_up(device),
                is_refusing=self._raises.is_refusing(device),
                refusal=self._refusals[device].reason if device in self._refusals else "",
            )
            for device, limits in self._ranges.items()
        )

    # -- what comes in ----------------------------------------------------------------------------

    def seen(self, limits: Iterable[EnforcedLimit], now: float) -> tuple[Finding, ...]:
        """Take in what the devices obey; what is new about other writers."""
        known = [one for one in limits if one.device in self._ranges]
        for one in known:
            self._note_peak(one.device, self.may_show(one.device), now)
            if has_come_down_unheard(self._limits.get(one.device), one):
                self.lowered_seconds = now
            self._limits[one.device] = one
            self.draws.obedience.limited(one.device, one.shows_watts, now)
        self.draws.seen(known, now)
        return self.foreign.judge(known, now)

    def asked(self, limits: Iterable[Limit], now: float) -> None:
        """These are about to be written: what goes up may show from now on."""
        for limit in limits:
            self._note_peak(limit.device, limit.watts, now)
            self._note_peak(limit.device, self.may_show(limit.device), now)
            self.foreign.asked(limit.device, limit.watts)

    def answered(self, outcomes: Iterable[LimitOutcome], now: float) -> None:
        """What came of a write."""
        for outcome in outcomes:
            device, before = outcome.device, self._limits.get(outcome.device)
            shows = self.may_show(device)
            self._note_peak(device, shows, now)  # it may have come down only now
            is_raise = shows is not None and outcome.asked_watts > shows
            if isinstance(outcome, LimitRefused):
                self._refusals[device] = outcome
                self.foreign.refused(outcome)
                if is_raise:
                    self._raises.refused(device, now, is_postponed=outcome.is_postponed)
                requested = None if before is None else before.requested_watts
            else:
                self._refusals.pop(device, None)
                is_lowering = shows is not None and outcome.asked_watts < shows
                if is_raise or is_lowering:
                    self.draws.settling.limited(
                        device, outcome.asked_watts, is_lowering=is_lowering, now=now
                    )
                if is_lowering:
                    self.lowered_seconds = now
                if is_raise:
                    self._raises.took(device)
                requested = outcome.asked_watts
                self.foreign.wrote(device, requested, now)
            self._limits[device] = EnforcedLimit(
                device=device, enforced_watts=outcome.enforced_watts, requested_watts=requested
            )
            self.draws.obedience.limited(device, self.may_show(device), now)

    def release(self) -> None:
        """An operator has taken the devices: what others did to them no longer counts."""
        for device in self._ranges:
            self.foreign.release(device)

    def loaded(self, loads: Mapping[str, DeviceLoad], now: float) -> tuple[str, ...]:
        """What the devices do; who does not keep its limit, a line for each, once."""
        return self.draws.loaded(loads, now)

    @property
    def devices_watts(self) -> float | None:
        """What all of them drew by the last snapshot; None when one does not say."""
        return self.draws.told_watts(self._ranges)

    # -- what to write ----------------------------------------------------------------------------

    def parts(self) -> tuple[NodePart, ...]:
        """The devices as the split sees them."""
        return tuple(map(self._part, self._ranges.values()))

    def plan(self, now: float) -> tuple[Limit, ...]:
        """What may be written now to bring the limits to the cap."""
        self.is_raise_waiting = False
        if self.cap_watts is None:
            return self._claimed(now)
        parts, chassis = self.parts(), self.chassis
        settable = [part for part in parts if part.is_settable]
        room = (
            self.efficiency.load_watts(self.cap_watts)
            - chassis.rest_watts
            - sum(part.range.maximum_watts for part in parts if not part.is_settable)
            - sum(self._peak(part.range.device, now) for part in settable)
        )
        wanted: list[Limit] = []
        for limit in split(self.cap_watts, parts, chassis):
            shows = self.may_show(limit.device)
            if shows is not None and limit.watts >= shows:
                if self._raises.is_resting(limit.device, now):
                    continue
                if self._raises.is_to_try(limit.device, now):  # so small a change is else none
                    limit = replace(limit, watts=shows + TRY_WATTS)
            if shows is None:
                wanted.append(self._set_unseen(limit, room + self._peak(limit.device, now)))
            elif limit.watts < shows:
                wanted.append(limit)
            elif limit.watts == shows and self.foreign.ours_watts(limit.device) is None:
                wanted.append(limit)  # of an earlier life, or of somebody else: ours from now on
            elif limit.watts > shows:
                more = max(0, limit.watts - self._peak(limit.device, now))
                if more > room:  # also where it may have had as much: so may the others
                    self.is_raise_waiting = True
                    continue
                room -= more
                wanted.append(limit)
        return (*wanted, *self._lowered_again(self.cap_watts))

    def _set_unseen(self, limit: Limit, room_watts: int) -> Limit:
        """For a device whose limit is unknown: ours again, and more only if there is room."""
        ours = self.foreign.ours_watts(limit.device) or self._ranges[limit.device].minimum_watts
        return replace(limit, watts=min(limit.watts, max(ours, room_watts)))

    def _lowered_again(self, cap_watts: int) -> list[Limit]:
        """Given-up devices whose turn it is: to what they would have if they were obeyed."""
        if not any(map(self.foreign.is_to_lower, self._ranges)):
            return []
        free = tuple(self._part(one, is_obeyed=True) for one in self._ranges.values())
        return [
            limit
            for limit in split(cap_watts, free, self.chassis)
            if self.foreign.is_to_lower(limit.device)
            and limit.watts < (self.may_show(limit.device) or 0)
        ]

    def _claimed(self, now: float) -> tuple[Limit, ...]:
        """Without a cap: the limits of claimed devices alone."""
        wanted: list[Limit] = []
        for device in dict.fromkeys(device for _, device in self._claims):
            limits, claim = self._ranges.get(device), arbitrate(self._claims_on(device))
            if limits is None or claim is None:
                continue
            watts = min(max(claim.watts, limits.minimum_watts), limits.maximum_watts)
            shows = self.may_show(device)
            is_raise = shows is not None and watts > shows
            if self.foreign.is_given_up(device) and (
                is_raise or not self.foreign.is_to_lower(device)
            ):
                continue
            if watts == shows and self.foreign.ours_watts(device) is not None:
                continue  # of an earlier life it is written again: ours, so another's is noticed
            if not (is_raise and self._raises.is_resting(device, now)):
                wanted.append(Limit(device=device, watts=watts))
        return tuple(wanted)

    # -- machinery --------------------------------------------------------------------------------

    def _part(
        self, limits: LimitRange, *, is_free: bool = False, is_obeyed: bool = False
    ) -> NodePart:
        device = limits.device
        load = self.draws.newest(device)
        refused = self._refusals.get(device)
        is_locked = limits.kind == "cpu" and refused is not None and not refused.is_postponed
        demand = None if load is None or load.is_capped else load.draw_watts
        if (self.foreign.is_given_up(device) and not is_obeyed) or is_locked:
            found = max(limits.minimum_watts, self._enforced(device) or limits.maximum_watts)
            raised = self.foreign.raised_watts(device)  # it may be there again at any moment
            shows = self.may_show(device) or limits.maximum_watts
            most = limits.maximum_watts if is_locked else max(found, raised, shows)
            counted = replace(limits, maximum_watts=max(limits.minimum_watts, most))
            return NodePart(
                range=counted, demand_watts=demand, is_settable=False, enforced_watts=found
            )
        return NodePart(
            range=narrow(limits, arbitrate(self._claims_on(device, is_free=is_free))),
            demand_watts=demand,
            is_settable=True,
            enforced_watts=self.may_show(device),
            weight=self.weights.get(device, 1),
        )

    def _claims_on(self, device: str, *, is_free: bool = False) -> list[Claim]:
        """Who holds it down: those of this agent, another writer, its own refusal to go up."""
        ours = () if is_free else self._claims.items()
        claims = [claim for (_, claimed), claim in ours if claimed == device]
        if (foreign := self._foreign_ceiling_watts(device)) is not None:
            claims.append(Claim(source=Source.OTHER, watts=foreign))  # a lower one is respected
        shows = self.may_show(device)
        if shows is not None and self._raises.is_refusing(device):
            claims.append(Claim(source=Source.DEVICE, watts=shows + TRY_WATTS))
        return claims

    def _foreign_ceiling_watts(self, device: str) -> int | None:
        """What somebody else leaves of it.

        Out-of-band, our own request is written down to a watt above: lower requests bound the
        device when the ceiling is let go, and the watt tells that it was.
        """
        ceiling = self.foreign.ceiling_watts(device)
        if ceiling is None or not self.foreign.is_ceiling_out_of_band(device):
            return ceiling
        return max(ceiling, self._ranges[device].minimum_watts) + TRY_WATTS

    def _enforced(self, device: str) -> int | None:
        limit = self._limits.get(device)
        return None if limit is None else limit.enforced_watts

    def may_show(self, device: str) -> int | None:
        """The highest limit that the device obeys or is on its way to; None for unknown."""
        limit = self._limits.get(device)
        return None if limit is None else limit.shows_watts

    def _note_peak(self, device: str, watts: int | None, now: float) -> None:
        if watts is None:
            watts = self._ranges[device].maximum_watts
        kept = [one for one in self._peaks.get(device, []) if one[0] > now and one[1] > watts]
        self._peaks[device] = [*kept, (now + self.settle_seconds, watts)]

    def _peak(self, device: str, now: float) -> int:
        """The highest limit that may show in the draw."""
        shows = self.may_show(device)
        if shows is None:
            shows = self._ranges[device].maximum_watts
        return max([shows, *(watts for until, watts in self._peaks.get(device, []) if until > now)])

    def _set_by(self, device: str) -> str:
        limit, limits = self._limits.get(device), self._ranges[device]
        if limit is None or limit.enforced_watts is None:
            return "unknown"
        is_others = self.foreign.is_given_up(device) or self.foreign.ceiling_watts(device)
        if not is_others and self.foreign.ours_watts(device) in (
            limit.enforced_watts,
            limit.requested_watts,  # on its way there
        ):
            return "esnode"
        return "default" if limit.enforced_watts == limits.default_watts else "other"
