"""The raw readings of a self-test. They go into bug reports, so nothing here names a machine.

The self-test checks the assumptions that power capping makes about a node's hardware. It runs a
load in several *modes*, such as steady, memory-bound or pulsed, and polls the GPUs at several
limits. A *step* is one iteration of that load, so its time shows the load's speed.
"""

from statistics import fmean, median
from typing import NamedTuple

from msgspec import Struct

DISK = "disk"
EXIT = "exit"
"""The modes that the command carries out itself: write a large file, and stop the load."""


class Reading(NamedTuple):
    """One poll of one GPU."""

    at_seconds: float
    draw_watts: float
    limit_watts: int
    is_throttled: bool | None = None
    clock_megahertz: int | None = None
    module_draw_watts: float | None = None
    """Of a superchip; up to `gpu_detail_interval` old."""
    module_limit_watts: int | None = None


class MeterReading(NamedTuple):
    """The node meter, and what the GPUs drew when it was read."""

    at_seconds: float
    node_watts: float
    gpus_watts: float


class Phase(Struct, kw_only=True):
    """A period with one load mode and one limit."""

    name: str
    mode: str
    level_ratio: float
    """0 is the lowest limit, and 1 the highest allowed."""
    gpus: list[list[Reading]]
    """The readings of each GPU."""
    step_seconds: list[float] = []
    """The load's step times during the phase."""
    sync_seconds: list[float] = []
    """The duration of each fsync, in the disk phase."""

    def steady(self, gpu: int) -> list[Reading]:
        """Return the second half of a GPU's readings."""
        return self.gpus[gpu][len(self.gpus[gpu]) // 2 :]

    def draw_watts(self, gpu: int) -> float:
        """Return a GPU's steady draw."""
        return fmean(reading.draw_watts for reading in self.steady(gpu))

    def limit_watts(self, gpu: int) -> int:
        """Return a GPU's steady limit."""
        return max(reading.limit_watts for reading in self.steady(gpu))

    @property
    def step(self) -> float:
        """The steady step time; 0 if the load printed none."""
        return median(self.step_seconds[len(self.step_seconds) // 2 :] or [0.0])


class Readings(Struct, kw_only=True):
    """Everything that the self-test adds to a calibration."""

    settle_seconds: float
    """The configured `power_settle`."""
    reserve_watts: int
    """The reserve for non-GPU draw at the start."""
    speed_curve: tuple[tuple[float, float], ...] = ()
    """The configured `power_speed_curve`."""
    is_load_built_in: bool = False
    """Set by the command, which runs the load."""
    models: list[str] = []
    driver_version: str | None = None
    is_bmc_failing: bool = False
    polls: dict[str, list[float]] = {}
    """By load mode: the seconds until all GPUs had answered."""
    gpu_polls: list[list[float]] = []
    """By GPU: the seconds of each read of that GPU alone."""
    bmc_polls: list[float] = []
    """The seconds of each read of the BMC's total."""
    clock_max_megahertz: list[float | None] = []
    has_modules: bool = False
    meter: list[MeterReading] = []
    phases: list[Phase] = []

    def named(self, name: str, mode: str = "") -> list[Phase]:
        """Return the phases of one kind in which every GPU was read."""
        return [
            phase
            for phase in self.phases
            if phase.name == name and mode in ("", phase.mode) and all(phase.gpus)
        ]
