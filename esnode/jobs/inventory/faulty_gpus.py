"""Names the GPUs of a job that are lost or faulty."""

from collections.abc import Collection
from typing import NamedTuple

from cluster.status.conditions import ConditionKind
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.readings.snapshot import Snapshot


class FaultyGpus(NamedTuple):
    """A job's GPUs that are lost, or else those with a fault."""

    names: str
    is_lost: bool

    @property
    def why(self) -> Why:
        """The reason of a job that still runs."""
        return Why.of(WhyCode.GPU_LOST if self.is_lost else WhyCode.GPU_FAULTY, gpus=self.names)

    @property
    def ended_text(self) -> str:
        """Added to the reason of a job that has failed."""
        return f"GPU {self.names} {'was lost' if self.is_lost else 'had a fault'} at that time"


def faulty_gpus_of(snapshot: Snapshot, uuids: Collection[str]) -> FaultyGpus | None:
    """Return None if all of these GPUs work."""
    gpus = [gpu for gpu in snapshot.gpus if gpu.uuid in uuids]
    lost = [gpu for gpu in gpus if gpu.is_up is False]
    faulty = [
        gpu
        for gpu in gpus
        if any(fault.gpu == gpu.uuid for fault in snapshot.faults)
        and not snapshot.ignored.covers(ConditionKind.GPU_FAULT, gpu.uuid)
    ]
    if not (lost or faulty):
        return None
    names = ", ".join(gpu.uuid if gpu.index is None else str(gpu.index) for gpu in lost or faulty)
    return FaultyGpus(names, is_lost=bool(lost))
