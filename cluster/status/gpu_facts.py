"""What a condition says about its GPU, as numbers that always fit into gossip."""

from typing import NamedTuple


class GpuFacts(NamedTuple):
    """The typed fields of a condition whose subject is one GPU."""

    gpu_index: int
    xid: int | None = None
    """Of a fault that an Xid has opened."""
    celsius: int | None = None
    """Of a hot GPU."""
    is_cooling: bool = False
    """The GPU is no longer hot, but its condition lasts for a while."""


_PREDICATES = {
    "gpu_fault": "needs a reset, reboot or repair",
    "overheating": "is overheating",
    "thermal_slowdown": "is in thermal slowdown",
    "gpu_too_hot": "is hot enough to evacuate",
    "gpu_excluded": "gets no new jobs",
    "gpu_ecc": "has memory errors",
    "gpu_throttle": "has reduced its clocks",
    "gpu_draining": "is being drained, and is still in use",
    "gpu_drained": "is drained",
    "condition_ignored": "has a fault that is ignored, or is drained with a fault",
}
"""By the kind of the condition."""


def gpu_text(facts: GpuFacts, kind: str, summary: str) -> str:
    """Word a condition without its message. `summary` describes any condition of that kind."""
    predicate = "is cooling down" if facts.is_cooling else _PREDICATES.get(kind)
    gpu = f"GPU {facts.gpu_index}"
    text = f"{gpu} {predicate}" if predicate else f"{gpu}: {summary}"
    if facts.xid is not None:
        text += f": Xid {facts.xid}"
    return text if facts.celsius is None else f"{text}: {facts.celsius} C"
