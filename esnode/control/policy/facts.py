"""What policies know about each GPU, and whether a profile's selectors match the GPU."""

import math
import re
from collections.abc import Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.base.inputs.quantities import parse_bytes
from esnode.control.policy.conditions import Target
from esnode.control.policy.model import Profile, Rule
from esnode.control.policy.selectors import value_matches
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot

VRAM_TOLERANCE_RATIO = 0.08
"""An "80 GB" GPU reports anything from 80 GB to 80 GiB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuFacts:
    """One GPU at one snapshot."""

    uuid: str
    index: int | None
    reading: GpuReading | None
    age_seconds: float
    """The age of the reading."""
    values: Mapping[Target, float | None]
    """The readings that conditions can watch; None if unknown."""
    tags: Mapping[str, str]
    """The properties of the node and the GPU that `match_tags` compares with."""
    workloads: tuple[Workload, ...]

    def value_for(self, rule: Rule) -> float | None:
        """Return the reading that a rule watches; None if unknown."""
        return None if rule.condition is None else self.values.get(rule.condition.target)

    @property
    def minimum_watts(self) -> int:
        """The lowest supported power limit; 0 if unknown."""
        if self.reading is None:
            return 0
        return math.ceil(self.reading.capabilities.lowest_limit_watts or 0)

    @property
    def pids(self) -> tuple[int, ...]:
        """The compute processes."""
        processes = () if self.reading is None else self.reading.processes or ()
        return tuple(process.pid for process in processes if process.kind == "compute")

    def mismatch(self, profile: Profile) -> str:
        """Return why the profile does not select this GPU; empty if it does."""
        for key, expected in profile.match_tags.items():
            if not self._has_tag(key, expected):
                return f"tag {key} is {self.tags.get(key, 'not set')}, not {expected}"
        wanted_labels = profile.match_labels.items()
        candidates = [{**self.tags, **workload.labels} for workload in self.workloads]
        # Actions affect the whole GPU, so every workload on it must match.
        for labels in candidates or [dict(self.tags)]:
            for key, expected in wanted_labels:
                if key not in labels or not value_matches(key, labels[key], expected):
                    return f"label {key} is {labels.get(key, 'not set')}, not {expected}"
        return ""

    def _has_tag(self, key: str, expected: str) -> bool:
        """Whether a tag matches. Models, memory sizes and driver versions may match loosely."""
        actual = self.tags.get(key)
        if actual is None:
            return False
        if value_matches(key, actual, expected):
            return True
        if key == "gpu_model":  # whole words, so that A10 does not match an A100
            return bool(_words(expected)) and _words(expected) <= _words(actual)
        if key == "vram_size" and self.reading is not None and self.reading.memory_total_bytes:
            size = parse_bytes(expected, bare_unit_bytes=1024**3)
            return math.isclose(size, self.reading.memory_total_bytes, rel_tol=VRAM_TOLERANCE_RATIO)
        return key == "driver_version" and actual.startswith(f"{expected}.")


def gather_facts(
    snapshot: Snapshot,
    workloads: Sequence[Workload],
    node_tags: Mapping[str, str],
    risk_scores: Mapping[str, float],
) -> dict[str, GpuFacts]:
    """Return the facts of every GPU, by UUID."""
    return {
        gpu.uuid: GpuFacts(
            uuid=gpu.uuid,
            index=gpu.index,
            reading=gpu.reading,
            age_seconds=gpu.age_seconds or 0.0,
            values={
                Target.TOKENS_PER_WATT: snapshot.app.tokens_per_joule,
                Target.FAILURE_RISK: risk_scores.get(gpu.uuid),
                **({} if gpu.reading is None else _values(gpu.reading)),
            },
            tags={**node_tags, **_tags(gpu, snapshot), **dict(snapshot.tags)},
            workloads=tuple(workload for workload in workloads if gpu.uuid in workload.gpus),
        )
        for gpu in snapshot.gpus
    }


def percent(part: float | None, whole: float | None = 1.0) -> float | None:
    """Return a percentage, rounded so that 0.07 equals 7; None if unknown."""
    return None if part is None or not whole else round(100 * part / whole, 6)


def _values(reading: GpuReading) -> dict[Target, float | None]:
    return {
        Target.TEMPERATURE: reading.temperature_celsius,
        Target.UTILIZATION: percent(reading.utilization_ratio),
        Target.POWER: reading.power_watts,
        Target.MEMORY: percent(reading.memory_used_bytes, reading.memory_total_bytes),
    }


def _tags(gpu: GpuState, snapshot: Snapshot) -> dict[str, str]:
    reading = gpu.reading
    inventory = snapshot.gpu_inventory
    identity = gpu.last_identity if reading is None else reading.identity
    memory = None if reading is None else reading.memory_total_bytes
    tags = {
        "gpu_uuid": gpu.uuid,
        "gpu_index": gpu.index,
        "gpu_model": identity and identity.name,
        "vram_size": memory and f"{memory / 1024**3:.0f}GiB",
        "driver_version": inventory and inventory.inventory_of(gpu.uuid).driver_version,
    }
    return {key: str(value) for key, value in tags.items() if value is not None}


def _words(text: str) -> set[str]:
    return set(re.findall("[a-z0-9]+", text.lower()))
