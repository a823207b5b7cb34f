"""Parses energy and throttle reasons from amdgpu's versioned `gpu_metrics` table.

Energy is ignored in versions 1.1 to 1.3, where its unit depends on the GPU model. Source: Linux,
drivers/gpu/drm/amd/include/kgd_pp_interface.h (gpu_metrics_v1_3 to v1_7), and the throttler bits of
drivers/gpu/drm/amd/pm/swsmu/inc/amdgpu_smu.h.
"""

import struct

from cluster.base.structs import dataclass

_JOULES_PER_COUNT = 2**-16
_ENERGY_AT = {(1, 4): 24, (1, 5): 88, (1, 6): 16, (1, 7): 24}
_SIZE_OF_1_6 = 1664
"""Some kernels shipped a different 1.6 layout that was later reverted."""
_THROTTLE_AT = {(1, 3): 112, (2, 2): 120, (2, 3): 120, (2, 4): 120}
_UNSET = 2**64 - 1

_REASONS = (
    ("sw_power_cap", range(16)),
    ("sw_thermal_slowdown", range(32, 48)),
    ("hw_power_brake_slowdown", range(16, 32)),
)
"""Model-independent throttler bits for power, temperature and current."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AmdMetrics:
    """Values parsed from `gpu_metrics`."""

    version: str
    energy_joules_total: float | None = None
    throttle_reasons: tuple[str, ...] | None = None


def parse_metrics(table: bytes) -> AmdMetrics | None:
    """Parse a table, or return None if it is malformed."""
    if len(table) < 4:
        return None
    size, major, minor = struct.unpack_from("<HBB", table)
    if size < 4 or size > len(table):
        return None
    energy = _count(table, size, _ENERGY_AT.get((major, minor)))
    if (major, minor) == (1, 6) and size != _SIZE_OF_1_6:
        energy = None
    bits = _count(table, size, _THROTTLE_AT.get((major, minor)))
    return AmdMetrics(
        version=f"{major}.{minor}",
        energy_joules_total=None if energy is None else energy * _JOULES_PER_COUNT,
        throttle_reasons=None if bits is None else _reasons(bits),
    )


def _count(table: bytes, size: int, at: int | None) -> int | None:
    """Read a 64-bit value; all ones means unsupported."""
    if at is None or at + 8 > size:
        return None
    value: int = struct.unpack_from("<Q", table, at)[0]
    return None if value == _UNSET else value


def _reasons(bits: int) -> tuple[str, ...]:
    return tuple(
        reason for reason, places in _REASONS if any(bits >> place & 1 for place in places)
    )
