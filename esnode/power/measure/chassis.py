"""Bounds the draw that no device limit controls, for servers, workstations and superchips.

That bound is the node's *reserve*. A *module* is a superchip, whose own limit covers its GPUs and
its CPU together.

A node's *floor* is the most that it can draw with every device at its lowest limit, so it includes
the reserve. The node's *slot* in the rack's budget sets that much aside. Names with `rest` mean the
reserve.
"""

from collections.abc import Mapping
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.structs import replace
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.measure.reserve import default_reserve_watts, is_workstation, uncapped_cpus_watts
from esnode.power.measure.supply import Chassis, Efficiency, round_up
from esnode.power.measure.uncapped_bound import (
    MODULE_CPU_WATTS_PER_GPU,
    UncappedLoadBound,
)
from esnode.power.unmet.node import OutdatedFloor

Ranges = Mapping[str, LimitRange]
_CPU_ZONE = "-rapl"
"""Part of the name of every CPU package, as in ``intel-rapl:0``."""


class _Module(NamedTuple):
    name: str
    limit_watts: int | None


class _Extras(NamedTuple):
    """What the default reserve adds to the allowance by the number of GPUs."""

    large_gpus_watts: int = 0
    cpus_watts: int = 0


_Watts = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class ReserveJump(msgspec.Struct, frozen=True, kw_only=True):
    """A sudden rise of the reserve that may come from wrong readings. Field names are stored."""

    earlier_watts: _Watts
    """The reserve before the rise."""
    devices_watts: _Watts
    """The devices' highest draw at which the meter has shown more than that."""


class LearnedReserve(msgspec.Struct, frozen=True, kw_only=True):
    """An uncapped load above the configured or default reserve. Field names are stored."""

    watts: _Watts
    busy_watts: _Watts
    gpus: tuple[str, ...]
    configured_watts: int | None
    """The `power_rest_watts` under which the load was learned."""
    jump: ReserveJump | None = None


class NodeChassis(UncappedLoadBound):
    """Adapts the bound on uncapped load to a node's devices."""

    def __init__(
        self,
        configured_watts: int | None,
        efficiency: Efficiency,
        *,
        may_be_workstation: bool,
        socket_count: int = 0,
    ) -> None:
        super().__init__(configured_watts, efficiency)
        self._may_be_workstation = may_be_workstation
        self._socket_count = socket_count
        self._modules: dict[str, _Module] = {}
        """The module of each GPU that is part of a superchip."""
        self._uncapped_cpu_watts: dict[str, int] = {}
        """The firmware's limit of each CPU that accepts no other."""
        self._default_inputs: object = None
        self._cached_extras = _Extras()
        """They are read many times per tick, and change with the devices."""
        self.busy_watts = 0.0
        """The devices' draw at which the learned reserve must still cover the fans."""
        self.jump: ReserveJump | None = None
        """The last rise, until later readings have confirmed or withdrawn it."""
        self._gpus: frozenset[str] = frozenset()
        self._inherited: LearnedReserve | None = None
        """The last agent's reserve, until this agent has found its GPUs."""

    @property
    def is_reserve_learned(self) -> bool:
        """Whether the meter has shown more than the configured or default reserve."""
        return self.rest.seen_watts > self.nominal_watts

    def learned_reserve(self) -> LearnedReserve | None:
        """Return what the next agent must start with, if anything."""
        if self._inherited or not self.is_reserve_learned:
            return self._inherited
        return LearnedReserve(
            watts=self.rest.seen_watts,
            busy_watts=round(self.busy_watts),
            gpus=tuple(sorted(self._gpus)),
            configured_watts=self.nominal_watts if self.is_configured else None,
            jump=self.jump,
        )

    def inherit_reserve(self, learned: LearnedReserve) -> None:
        """Continue with the last agent's reserve, unless an operator has configured another."""
        if learned.configured_watts == (self.nominal_watts if self.is_configured else None):
            self._inherited = learned

    def limit_learned_reserve(self, watts: int) -> None:
        """Forget any learned load above these watts, or above the configured reserve."""
        self._inherited = None
        self.jump = None
        if self.is_reserve_learned:
            self.rest.set_learned(min(self.rest.seen_watts, max(watts, self.nominal_watts)))

    def _adopt_inherited(self, gpus: frozenset[str]) -> None:
        """Apply the last agent's reserve, unless the GPUs were replaced."""
        learned = self._inherited
        if learned is None or (learned.gpus and not gpus):
            return
        self._inherited = None
        # A GPU can be missing from either list, because it did not answer at the time.
        if gpus.issubset(learned.gpus) or gpus.issuperset(learned.gpus):
            self._gpus |= frozenset(learned.gpus)
            self.rest.set_learned(max(self.rest.seen_watts, learned.watts))
            self.busy_watts = learned.busy_watts
            self.jump = learned.jump

    def record_devices(self, ranges: Ranges) -> None:
        """Scale the default bound to the devices. Large GPUs are added by `for_devices`."""
        if self._may_be_workstation and is_workstation(ranges.values()):
            self._set_default(default_reserve_watts(ranges.values()))
        else:
            self.count_gpus(sum(entry.kind == "gpu" for entry in ranges.values()))
        gpus = frozenset(device for device, entry in ranges.items() if entry.kind == "gpu")
        self._gpus |= gpus
        self._adopt_inherited(gpus)

    def reserve_source(self, ranges: Ranges, rest_watts: int) -> str:
        """Return the `FloorParts.reserve_source` of the reserve in use."""
        if rest_watts > self.nominal_watts + sum(self._extras(ranges)):
            return "metered"
        if self.is_configured:
            return "configured"
        if not is_workstation(ranges.values()):
            return "server"
        return "workstation" if self._may_be_workstation else "kept"

    def record_module(self, entry: EnforcedLimit) -> None:
        """Record the module limit in a poll, if the device is part of a superchip."""
        known = self._modules.get(entry.device)
        name = entry.module or (known.name if known else "")
        if name:
            self._modules[entry.device] = _Module(name, entry.module_watts)

    def record_unlimited(self, entry: EnforcedLimit) -> None:
        """Record the poll of a device without a limit range."""
        if _CPU_ZONE in entry.device and entry.requested_watts:
            self._uncapped_cpu_watts[entry.device] = entry.requested_watts

    def module_watts(self, device: str) -> int | None:
        """Return the limit of a device's module, if any."""
        module = self._modules.get(device)
        return None if module is None else module.limit_watts

    def for_devices(self, ranges: Ranges, floor_watts: int | None) -> Chassis:
        """Return the chassis of a node with these devices, in a slot with this floor."""
        chassis = self.chassis
        if extra := self._fitting_extra_watts(ranges, floor_watts):
            scaled = self.nominal_watts + extra + self.rest.surplus_watts
            chassis = replace(chassis, rest_watts=max(chassis.rest_watts, scaled))
        if not (modules := self._module_limits()):
            return chassis
        # The modules' limits bound the whole load. They cover the CPUs that a default reserve
        # allows for, so that part is not counted twice.
        outside = [
            limits.maximum_watts for device, limits in ranges.items() if device not in self._modules
        ]
        cpu_watts = 0 if self.is_configured else MODULE_CPU_WATTS_PER_GPU * len(self._modules)
        load_watts = sum(modules.values()) + sum(outside) + chassis.rest_watts - cpu_watts
        return replace(chassis, load_watts_max=load_watts)

    def _module_limits(self) -> dict[str, int]:
        """Return each module's limit; empty if any is unknown."""
        limits: dict[str, int] = {}
        for module, watts in self._modules.values():
            if watts is None:
                return {}
            limits[module] = max(watts, limits.get(module, 0))
        return limits

    def _extras(self, ranges: Ranges) -> _Extras:
        """Return the additions to a default reserve. A module has no big fans, and caps its CPU."""
        if self.is_configured:
            return _Extras()
        devices = tuple(ranges.values())
        firmware = [watts for cpu, watts in self._uncapped_cpu_watts.items() if cpu not in ranges]
        inputs = (devices, tuple(self._modules), firmware)
        if inputs != self._default_inputs:
            self._default_inputs = inputs
            default_watts = default_reserve_watts(
                devices, self._modules, may_be_workstation=self._may_be_workstation
            )
            cpus_watts = uncapped_cpus_watts(devices, firmware, self._socket_count)
            self._cached_extras = _Extras(
                default_watts - self.nominal_watts, 0 if self._modules else cpus_watts
            )
        return self._cached_extras

    def _floor_watts(self, ranges: Ranges, extra_watts: int) -> int:
        load_watts = sum(entry.minimum_watts for entry in ranges.values()) + extra_watts
        return round_up(self._efficiency.wall_watts(load_watts + self.nominal_watts))

    def _fitting_extra_watts(self, ranges: Ranges, floor_watts: int | None) -> int:
        """Return the additions for which a slot has room.

        The reserve is not signed, and one above the slot's floor would park the node. A slot that
        an earlier release has sized therefore keeps that release's reserve.
        """
        extras = self._extras(ranges)
        for watts in filter(None, (sum(extras), extras.large_gpus_watts)):
            if floor_watts is None or self._floor_watts(ranges, watts) <= floor_watts:
                return watts
        return 0

    def outdated_floor(self, ranges: Ranges, floor_watts: int | None) -> OutdatedFloor | None:
        """Return the floor that the whole default reserve needs, if the node counts less."""
        extras = self._extras(ranges)
        if self.for_devices(ranges, floor_watts).rest_watts >= self.nominal_watts + sum(extras):
            return None
        return OutdatedFloor(self._floor_watts(ranges, sum(extras)), extras.cpus_watts > 0)
