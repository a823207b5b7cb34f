"""Decides whether a condition is ignored. Every alarm and every automatic action asks here.

Power control never asks, so that an entry cannot raise a bound.
"""

import json
import re
from collections.abc import Iterable

from cluster.base.structs import dataclass, replace
from cluster.status.conditions import Condition, ConditionKind
from esnode.model.readings.ignoring.kinds import DIAGNOSES, can_ignore
from esnode.model.readings.sample import SourceStatus

SOURCE_KINDS = {"failed": ConditionKind.FAILED_SOURCE, "stalled": ConditionKind.STALLED_SOURCE}
"""The kind of condition for each bad state of a collector."""
DRAINED_FAULT_PREFIX = "On a drained GPU: "
GPU_INDEX = re.compile(r"(?:gpu[ :_-]?)?0*([0-9]{1,4})", re.IGNORECASE)
"""Matches ``3``, ``gpu3`` and ``GPU 3``."""


def entry_of(kind: str, part: str = "") -> str:
    """Return the entry for one part, or for the whole node."""
    return f"{kind}:{part}" if part else str(kind)


def setting_line(entries: Iterable[str]) -> str:
    """Return the line of esnode.toml that sets these entries."""
    return f"ignore_conditions = {json.dumps(list(dict.fromkeys(entries)), ensure_ascii=False)}"


def entries_of_line(line: str) -> list[str]:
    """Return the entries of a `setting_line`; empty for any other text."""
    try:
        entries = json.loads(line.partition("=")[2])
    except ValueError, RecursionError:
        return []
    return list(map(str, entries)) if isinstance(entries, list) else []


@dataclass(frozen=True, slots=True, kw_only=True)
class IgnoredConditions:
    """The entries of `ignore_conditions`, on a node with certain GPUs."""

    entries: tuple[str, ...] = ()
    gpu_indices: tuple[tuple[str, int], ...] = ()
    """(UUID, index) of each GPU, because an entry may name either."""
    drained_faults: frozenset[tuple[str, str]] = frozenset()
    """(kind, UUID) of the faults that are notices because their GPU is out of service. Unlike an
    entry, a drain overrules no diagnosis: the GPU still counts as faulty."""

    def covers(self, kind: str, part: str = "") -> bool:
        """Whether the kind is ignored for this part. Without a part: for the whole node."""
        if kind not in DIAGNOSES:
            return False
        for entry in self.entries:
            entry_kind, _, entry_part = entry.partition(":")
            if entry_kind == kind and (not entry_part or self._is_same_part(entry_part, part)):
                return True
        return False

    def is_notice(self, kind: str, part: str = "") -> bool:
        """Whether a condition raises no alarm, because of an entry or of its GPU's drain."""
        return (kind, part) in self.drained_faults or self.covers(kind, part)

    def covers_source(self, source: SourceStatus) -> bool:
        """Whether a collector has failed or stalled, and that is ignored for it or its target."""
        kind = SOURCE_KINDS.get(source.state, "")
        return self.covers(kind, source.collector) or self.is_notice(kind, source.target)

    def covers_lost_gpu(self, name: str) -> bool:
        """Whether a GPU that the driver cannot open is ignored. Its name is ``gpu:INDEX``."""
        uuids = (uuid for uuid, index in self.gpu_indices if name == f"gpu:{index}")
        parts = ("gpu", name, *uuids)
        kinds = (ConditionKind.FAILED_SOURCE, ConditionKind.GPU_MISSING)
        return any(self.is_notice(kind, part) for kind in kinds for part in parts)

    def split_gpus(self, kind: str, uuids: Iterable[str]) -> dict[str, list[str]]:
        """Group GPUs by the subject of their condition, for a kind that spans several GPUs.

        A GPU that has an entry of its own, or is out of service, gets its own condition, which is
        then a notice. The other GPUs share the condition with the empty subject.
        """
        groups: dict[str, list[str]] = {}
        for uuid in uuids:
            is_apart = self.is_notice(kind, uuid) and not self.covers(kind)
            groups.setdefault(uuid if is_apart else "", []).append(uuid)
        return groups

    def applied_to(self, condition: Condition) -> Condition:
        """Return a notice if the condition is ignored, and else add the line that would do that.

        The notice has a kind of its own, because alert rules and older agents judge by the kind.
        """
        if condition.kind not in DIAGNOSES:
            return condition
        entry = entry_of(condition.kind, condition.subject)
        if self.covers(condition.kind, condition.subject):
            message = f"Ignored ({entry}): {condition.text}"
            return Condition.of(ConditionKind.CONDITION_IGNORED, message, entry)
        if (condition.kind, condition.subject) in self.drained_faults:
            message = DRAINED_FAULT_PREFIX + condition.text
            return Condition.of(ConditionKind.CONDITION_IGNORED, message, entry)
        if not can_ignore(condition.kind, condition.subject):
            return condition
        # A key can be set only once, so the line repeats the present entries.
        entries = (*self.entries, *(condition.ignore_entries or (entry,)))
        return replace(condition, ignore_line=setting_line(entries))

    def _is_same_part(self, written: str, part: str) -> bool:
        if written.casefold() == part.casefold():
            return True
        if (index := GPU_INDEX.fullmatch(written)) is None:
            return False
        return (part, int(index[1])) in self.gpu_indices or part == f"gpu:{index[1]}"
