"""Applies the setting `gpu_visible_devices` to a list of GPUs. No I/O."""

from collections.abc import Sequence

from cluster.base.structs import dataclass
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.host import Absence

ALL_GPUS = frozenset({"", "all"})
NO_GPUS = frozenset({"none", "void"})


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuSelection:
    """The GPUs that match `visible_devices`, and its unmatched entries."""

    gpus: tuple[GpuIdentity, ...]
    absent: tuple[Absence, ...] = ()


def select_visible(identities: Sequence[GpuIdentity], spec: str | None) -> GpuSelection:
    """Select GPUs like NVIDIA's container runtime and CUDA, in driver order.

    `spec` is ``all`` (or empty), ``none`` (or ``void``), or a comma-separated list of indices,
    UUIDs and unique UUID prefixes. An unmatched entry selects nothing.
    """
    text = (spec or "").strip()
    if text.lower() in ALL_GPUS:
        return GpuSelection(gpus=tuple(identities))
    if text.lower() in NO_GPUS:
        # Container runtimes set this value when they inject devices through CDI.
        reason = f"{text!r} selects no GPU; set gpu_visible_devices to all to monitor every GPU"
        return GpuSelection(gpus=(), absent=(Absence(what="visible_devices", reason=reason),))
    chosen: set[str] = set()
    absent: list[Absence] = []
    entries = [entry for part in text.split(",") if (entry := part.strip())]
    for entry in entries:
        matches, refusal = _match(identities, entry.lower())
        if refusal is None:
            chosen.update(matches)
        else:
            absent.append(Absence(what=f"visible_devices:{entry}", reason=refusal))
    if not entries:
        absent.append(Absence(what="visible_devices", reason=f"{spec!r} names no device"))
    return GpuSelection(
        gpus=tuple(gpu for gpu in identities if gpu.uuid in chosen), absent=tuple(absent)
    )


def _match(identities: Sequence[GpuIdentity], entry: str) -> tuple[list[str], str | None]:
    """Return (matching UUIDs, error message) for a selection entry."""
    if entry.startswith("mig-"):
        return [], "MIG instances cannot be selected individually; name the whole GPU"

    # A number is an index. Any other entry is a whole UUID, or else a UUID prefix.
    if entry.isascii() and entry.isdigit():
        index = entry.lstrip("0") or "0"
        matches = [gpu.uuid for gpu in identities if str(gpu.index) == index]
    else:
        matches = [gpu.uuid for gpu in identities if gpu.uuid.lower() == entry] or [
            gpu.uuid for gpu in identities if gpu.uuid.lower().startswith(entry)
        ]
    if not matches:
        return [], "no responsive GPU has this index or UUID"
    if len(matches) > 1:
        return [], f"matches {len(matches)} GPUs: use a longer UUID prefix"
    return matches, None
