"""Reads all NVLink counters of a device in one field value call.

NVML's older counter functions are avoided: they reset counters or support only six links.

NVLink is NVIDIA's interconnect between GPUs. A link's *facts* are its version and its peer, which
rarely change and are cached. Values are named ``links.NAME.LINK``, such as ``links.speed.3``.
"""

from collections.abc import Callable
from dataclasses import field

import pynvml

from cluster.base.structs import dataclass
from esnode.drivers.nvml.fields import FieldId, NvmlFieldReader
from esnode.model.readings.gpu_detail import ACTIVE, SWITCH, GpuLink
from esnode.model.readings.host import Absence

FACTS_READS = 60
"""Number of reads for which a link's version and peer are cached."""


_MEGA = 1_000_000
_KIBIBYTE = 1024

# Field IDs for nvmlDeviceGetFieldValues. Source: nvml.h, NVML_FI_DEV_NVLINK_*.
_LINK_COUNT = 91
_STATE = 165
_SPEED_MEGABYTES = 164
_TRANSMIT_KIBIBYTES = 138
_RECEIVE_KIBIBYTES = 139
_TRANSMIT_BYTES = 202
_RECEIVE_BYTES = 204
"""Available from NVLink 5."""
_TRANSMIT_NAMES = ("links.transmit", "links.transmit_bytes")
_RECEIVE_NAMES = ("links.receive", "links.receive_bytes")
"""Alternative counters: a value is absent only if both are."""

_ERRORS = {
    "replay": 161,
    "recovery": 162,
    "crc": 163,
    "malformed_packet": 206,
    "buffer_overrun": 207,
    "receive": 208,
    "receive_remote": 209,
    "link_integrity": 211,
    "transmit_discard": 212,
    "recovery_failed": 214,
    "recovery_event": 215,
    "effective": 219,
    "symbol": 221,
}
"""Fields whose scope is the number of the link. Source: nvml.h, NVML_FI_DEV_NVLINK_*.

The first three end with Hopper, and the others begin with Blackwell.
"""

_ERRORS_BY_LINK = {
    "crc_flit": (*range(32, 38), *range(96, 102)),
    "crc_data": (*range(39, 45), *range(102, 108)),
    "ecc_data": tuple(range(148, 160)),
}
"""Per-link field IDs, defined only for links 0 to 11."""

_STATES = {0: "inactive", 1: ACTIVE, 2: "sleep", 3: "disabled"}
_VERSIONS = {1: "1.0", 2: "2.0", 3: "2.2", 4: "3.0", 5: "3.1", 6: "4.0", 7: "5.0", 8: "6.0"}
_PEER_KINDS = {0: "gpu", 1: "npu", 2: SWITCH}


@dataclass(slots=True)
class LinkCache:
    """Cached NVLink information of one device."""

    facts: tuple[GpuLink, ...] = ()
    """Links with only their static fields."""
    wanted: dict[str, FieldId] = field(default_factory=dict)
    """The fields to request on each read, by value name."""
    absent: tuple[Absence, ...] = ()
    """Unsupported fields that are no longer requested."""
    reads_left: int = 0
    """Reads until the facts are read again."""


def read_links(fields: NvmlFieldReader, memory: LinkCache) -> tuple[GpuLink, ...]:
    """Read every link of the device; ``()`` where it has none. Updates the cache `memory`."""
    memory.reads_left -= 1
    if memory.reads_left < 0:
        memory.reads_left = FACTS_READS
        count = _count_links(fields)
        first_absent = len(fields.absent)
        memory.facts = tuple(_read_facts(fields, link) for link in range(count))
        _merge_absences(fields, first_absent, count)
        memory.wanted = _wanted_fields(count)
        memory.absent = ()
    if not memory.facts:
        return ()
    first_absent = len(fields.absent)
    values = fields.take_field_values(memory.wanted)
    _merge_absences(fields, first_absent, len(memory.facts))
    fields.absent += memory.absent
    if not memory.absent:
        _drop_unsupported(fields, memory, first_absent)
    return tuple(_with_counters(fields, link, values) for link in memory.facts)


def _count_links(fields: NvmlFieldReader) -> int:
    """Return the reported link count, or else probe the links one by one."""
    first_absent = len(fields.absent)
    link_count = fields.take_field_values({"links": (_LINK_COUNT, 0)}).get("links")
    if link_count is not None:
        return int(link_count)
    count = 0
    while (
        count < pynvml.NVML_NVLINK_MAX_LINKS
        and fields.take(f"links.{count}", pynvml.nvmlDeviceGetNvLinkState, fields.handle, count)
        is not None
    ):
        count += 1
    # The final failed probe is not an absence. A device without links reports one.
    del fields.absent[first_absent + (0 if count else 1) :]
    return count


def _drop_unsupported(fields: NvmlFieldReader, cache: LinkCache, first_absent: int) -> None:
    """Stop requesting unsupported fields, typically more than half."""
    skipped = {what for what in cache.wanted if fields.is_skipped(what)}
    names = {what.rpartition(".")[0] for what in skipped}
    cache.wanted = {
        what: field_id for what, field_id in cache.wanted.items() if what not in skipped
    }
    cache.absent = tuple(
        absence for absence in fields.absent[first_absent:] if absence.what in names
    )


def _wanted_fields(count: int) -> dict[str, FieldId]:
    """Map value names to (field ID, scope)."""
    per_link = {
        "state": _STATE,
        "speed": _SPEED_MEGABYTES,
        "transmit": _TRANSMIT_KIBIBYTES,
        "receive": _RECEIVE_KIBIBYTES,
        "transmit_bytes": _TRANSMIT_BYTES,
        "receive_bytes": _RECEIVE_BYTES,
        **{f"errors.{kind}": field for kind, field in _ERRORS.items()},
    }
    field_ids = {
        f"links.{name}.{link}": (field, link)
        for name, field in per_link.items()
        for link in range(count)
    }
    for name, by_link in _ERRORS_BY_LINK.items():
        field_ids |= {
            f"links.errors.{name}.{link}": (field, 0) for link, field in enumerate(by_link[:count])
        }
    return field_ids


def _read_facts(fields: NvmlFieldReader, link: int) -> GpuLink:
    """Read a link's static fields, which may be missing while it is down."""

    def take[T](what: str, function: Callable[[pynvml.c_nvmlDevice_t, int], T]) -> T | None:
        return fields.take(f"links.{what}.{link}", function, fields.handle, link)

    version = take("version", pynvml.nvmlDeviceGetNvLinkVersion)
    kind = take("peer_kind", pynvml.nvmlDeviceGetNvLinkRemoteDeviceType)
    peer = take("peer", pynvml.nvmlDeviceGetNvLinkRemotePciInfo)
    return GpuLink(
        link=link,
        version=None if version is None else _VERSIONS.get(version),
        peer=None if peer is None else peer.busId.lower() or None,
        peer_kind=None if kind is None else _PEER_KINDS.get(kind),
    )


def _merge_absences(fields: NvmlFieldReader, first: int, count: int) -> None:
    """Merge per-link absences into one per value."""
    absent = fields.absent[first:]
    by_name: dict[str, list[str]] = {}
    for absence in absent:
        by_name.setdefault(absence.what.rpartition(".")[0], []).append(absence.reason)
    del fields.absent[first:]
    # Where only one of two alternative counters is missing, the value is still known.
    for counter, alternative in (_TRANSMIT_NAMES, _RECEIVE_NAMES):
        if (counter in by_name) is not (alternative in by_name):
            by_name.pop(counter, None)
            by_name.pop(alternative, None)
    for name, reasons in by_name.items():
        # Some counters exist only for the first 12 links; see `_ERRORS_BY_LINK`.
        is_on_all_links = len(reasons) >= min(count, 12)
        suffix = "" if is_on_all_links else f" (on {len(reasons)} of {count} links)"
        fields.mark_absent(name, reasons[0] + suffix)


def _with_counters(fields: NvmlFieldReader, fact: GpuLink, values: dict[str, float]) -> GpuLink:
    number = fact.link

    def get(name: str) -> float | None:
        return values.get(f"links.{name}.{number}")

    state = get("state")
    if state is None:
        state = fields.take(
            f"links.{number}.state", pynvml.nvmlDeviceGetNvLinkState, fields.handle, number
        )
    speed = get("speed")
    return GpuLink(
        link=number,
        version=fact.version,
        peer=fact.peer,
        peer_kind=fact.peer_kind,
        state=None if state is None else _STATES.get(int(state)),
        speed_bytes_per_second=None if speed is None else speed * _MEGA,
        transmit_bytes_total=_bytes(get("transmit"), get("transmit_bytes")),
        receive_bytes_total=_bytes(get("receive"), get("receive_bytes")),
        errors=tuple(
            (kind, int(count))
            for kind in (*_ERRORS, *_ERRORS_BY_LINK)
            if (count := get(f"errors.{kind}")) is not None
        ),
    )


def _bytes(kibibytes: float | None, byte_count: float | None) -> int | None:
    if kibibytes is not None:
        return int(kibibytes) * _KIBIBYTE
    return None if byte_count is None else int(byte_count)
