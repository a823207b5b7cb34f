"""Parses energy and throttle reasons from amdgpu's versioned `gpu_metrics` table.

Energy is ignored in versions 1.1 to 1.3, where its unit depends on the GPU model. Source: Linux,
drivers/gpu/drm/amd/include/kgd_pp_interface.h (gpu_metrics_v1_3 to v1_9), and the throttler bits of
drivers/gpu/drm/amd/pm/swsmu/inc/amdgpu_smu.h.

The table is a packed C struct that starts with its size and version. The `_AT` constants give a
field's byte offset for each (major, minor) version. Some versions report throttling as a bit mask.
Others report *residencies*: counters of the firmware cycles spent throttled, which show a cause by
growing between two reads.
"""

import struct
from collections.abc import Mapping

from cluster.base.structs import dataclass
from esnode.model.readings.gpu import THROTTLE_REASONS

_JOULES_PER_COUNT = 2**-16
_ENERGY_AT = {(1, 4): 24, (1, 5): 88, (1, 6): 16, (1, 7): 24, (1, 8): 24}
_SIZE_OF_1_6 = 1664
"""Some kernels shipped a different 1.6 layout that was later reverted."""
_THROTTLE_AT = {(1, 3): 112, (2, 2): 120, (2, 3): 120, (2, 4): 120}
_UNSET = 2**64 - 1

_REASONS = (
    ("sw_power_cap", range(32)),
    ("sw_thermal_slowdown", range(32, 48)),
)
"""Model-independent throttler bits for power and current limits, and for temperature."""
_FIRST_UNNAMED_BIT = 48
_SENSOR_BITS = {"mem": 34, "edge": 35, "junction": 36}
_NEAR_LIMIT_CELSIUS = 10.0
"""RDNA 3 and 4 set the hotspot bit at any temperature, so a bit counts only near its limit."""

_RESIDENCY_AT = {(1, 6): 32, (1, 7): 40, (1, 8): 40}
_RESIDENCY = struct.Struct("<6I")
_RESIDENCY_REASONS = ("hw_thermal_slowdown", "sw_power_cap", *["sw_thermal_slowdown"] * 3)
"""PROCHOT, package power, and the temperatures of socket, voltage regulator and HBM."""
# The keys of the same counters in version 1.9, which has no fixed offsets.
_ENERGY_ATTRIBUTE = 7
_RESIDENCY_ATTRIBUTES = range(9, 15)


@dataclass(frozen=True, slots=True, kw_only=True)
class AmdMetrics:
    """Values parsed from `gpu_metrics`."""

    version: str
    energy_joules_total: float | None = None
    throttle_reasons: tuple[str, ...] | None = None
    residencies: tuple[int, ...] = ()
    """Firmware cycles in total, then the cycles throttled for each of `_RESIDENCY_REASONS`."""


def parse_metrics(table: bytes, margins: Mapping[str, float] | None = None) -> AmdMetrics | None:
    """Parse a table, or return None if it is malformed. `margins` are in Celsius, by sensor."""
    if len(table) < 4:
        return None
    size, major, minor = struct.unpack_from("<HBB", table)
    if size < 4 or size > len(table):
        return None
    energy, residencies = _counters(table[:size], (major, minor))
    bits = _count(table, size, _THROTTLE_AT.get((major, minor)))
    return AmdMetrics(
        version=f"{major}.{minor}",
        energy_joules_total=None if energy is None else energy * _JOULES_PER_COUNT,
        throttle_reasons=None if bits is None else _reasons(bits, margins or {}),
        residencies=residencies,
    )


def reasons_between(before: AmdMetrics, after: AmdMetrics) -> tuple[str, ...] | None:
    """Return the reasons whose residency grew between two tables; None if unknown."""
    if not before.residencies or not after.residencies:
        return None
    cycles, *deltas = (
        new - old for old, new in zip(before.residencies, after.residencies, strict=True)
    )
    if cycles <= 0:  # a cached table, or a reset
        return before.throttle_reasons if cycles == 0 else None
    active = {reason for reason, count in zip(_RESIDENCY_REASONS, deltas, strict=True) if count > 0}
    return tuple(sorted(active, key=THROTTLE_REASONS.index))


def _counters(table: bytes, version: tuple[int, int]) -> tuple[int | None, tuple[int, ...]]:
    """Return the energy accumulator and the residencies."""
    if version == (1, 9):
        values = _attributes(table)
        counters = tuple(values[key] for key in _RESIDENCY_ATTRIBUTES if key in values)
        is_complete = len(counters) == len(_RESIDENCY_ATTRIBUTES)
        return values.get(_ENERGY_ATTRIBUTE), counters if is_complete else ()
    if version == (1, 6) and len(table) != _SIZE_OF_1_6:
        return None, ()
    at = _RESIDENCY_AT.get(version, len(table))
    counters = _RESIDENCY.unpack_from(table, at) if at + _RESIDENCY.size <= len(table) else ()
    return _count(table, len(table), _ENERGY_AT.get(version)), counters


def _attributes(table: bytes) -> dict[int, int]:
    """Read the scalars of version 1.9, a packed list of 64-bit descriptors and their values."""
    values = {}
    # The header has 4 bytes of size and version, then the number of descriptors in 4 bytes.
    at = 8
    for _ in range(int.from_bytes(table[4:8], "little")):
        descriptor = int.from_bytes(table[at : at + 8], "little")
        # A descriptor has the type in bits 20-23, the key in bits 10-19, and the number of values
        # in bits 0-9. Types come in unsigned and signed pairs of 1, 2, 4 and 8 bytes.
        kind = descriptor >> 20 & 15  # u8, s8, u16 ... s64
        key = descriptor >> 10 & 1023
        count = descriptor & 1023
        value_bytes = 1 << kind // 2
        start = at + 8
        at = start + count * value_bytes
        if kind > 7 or at > len(table):
            break
        # A value with all bits set is unsupported.
        if count == 1 and table[start:at].strip(b"\xff"):
            values[key] = int.from_bytes(table[start:at], "little")
    return values


def _count(table: bytes, size: int, at: int | None) -> int | None:
    """Read a 64-bit value; all ones means unsupported."""
    if at is None or at + 8 > size:
        return None
    value: int = struct.unpack_from("<Q", table, at)[0]
    return None if value == _UNSET else value


def _reasons(bits: int, margins: Mapping[str, float]) -> tuple[str, ...]:
    """Name the throttle reasons in a bit mask, ignoring sensors that are far from their limit."""
    active = {bit for bit in range(bits.bit_length()) if bits >> bit & 1}
    active -= {
        bit for name, bit in _SENSOR_BITS.items() if margins.get(name, 0) > _NEAR_LIMIT_CELSIUS
    }
    named = (reason for reason, places in _REASONS if not active.isdisjoint(places))
    return (*named, *(f"bit_{bit}" for bit in sorted(active) if bit >= _FIRST_UNNAMED_BIT))
