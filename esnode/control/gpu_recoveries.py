"""Notices when a GPU has cooled or answers again, so that the timeline shows a fault's end."""

from collections.abc import Iterable, Iterator

from esnode.control.cooling.ignored_heat import heat_signs
from esnode.control.cooling.policy import ThermalDecision
from esnode.model.readings.snapshot import GpuState
from esnode.model.readings.thermal_severity import ThermalLevel, worst_of


class GpuRecoveries:
    """Remembers the GPUs that are hot or lost. Each method yields the text of an event."""

    def __init__(self) -> None:
        self._hot: set[str] = set()
        self._lost: set[str] = set()

    def cooled(self, decisions: Iterable[ThermalDecision]) -> Iterator[str]:
        """Follow the readings, because a GPU's thermal level outlasts its heat by minutes."""
        for decision in decisions:
            sample = decision.sample
            if heat_signs(sample):
                self._hot.add(decision.gpu)
            elif sample is not None and decision.gpu in self._hot:
                worst = worst_of(sample.temperatures)
                if worst is not None and worst.level is ThermalLevel.OK:
                    self._hot.remove(decision.gpu)
                    reading = (
                        "" if sample.core_celsius is None else f" to {sample.core_celsius:g} C"
                    )
                    yield f"GPU {decision.gpu} has cooled{reading}"

    def returned(self, gpus: Iterable[GpuState]) -> Iterator[str]:
        """Report each GPU that can be read again."""
        for gpu in gpus:
            if gpu.is_up is False:
                self._lost.add(gpu.uuid)
            elif gpu.is_up and gpu.uuid in self._lost:
                self._lost.remove(gpu.uuid)
                yield f"GPU {gpu.uuid} answers again"
