"""What the driver reports for a GPU model, and the model's data sheet performance.

The figures are as commonly listed, and were not checked against hardware.
"""

from itertools import combinations
from typing import NamedTuple

from esnode.jobs.placement.rules.curves import PEAKS, Peak
from esnode.jobs.placement.rules.gpu_speed import estimate_peak
from esnode.model.readings.gpu import GpuIdentity, GpuReading


class Sheet(NamedTuple):
    name: str
    architecture: str
    watts: int
    memory_megahertz: int
    peak: Peak

    def reading(self):
        identity = GpuIdentity(
            uuid=self.name, index=0, name=self.name, vendor="nvidia", architecture=self.architecture
        )
        return GpuReading(
            identity=identity,
            utilization_ratio=0.0,
            power_limit_default_watts=self.watts,
            power_limit_max_watts=self.watts,
            clock_memory_max_hertz=self.memory_megahertz * 1e6,
        )


def _peak(teraflops, terabytes):
    return Peak(tensor_teraflops_per_second=teraflops, memory_terabytes_per_second=terabytes)


LISTED = (
    Sheet("B300", "blackwell", 1100, 3996, PEAKS["b300"]),
    Sheet("B200", "blackwell", 1000, 3996, PEAKS["b200"]),
    Sheet("H200", "hopper", 700, 3201, PEAKS["h200"]),
    Sheet("H100", "hopper", 700, 2619, PEAKS["h100"]),
    Sheet("A100", "ampere", 400, 1593, PEAKS["a100"]),
    Sheet("L40S", "ada", 350, 9001, PEAKS["l40s"]),
    Sheet("GeForce RTX 5090", "blackwell", 575, 14001, PEAKS["rtx 5090"]),
    Sheet("GeForce RTX 4090", "ada", 450, 10501, PEAKS["rtx 4090"]),
    Sheet("GeForce RTX 3090", "ampere", 350, 9751, PEAKS["rtx 3090"]),
)
UNLISTED = (
    Sheet("Tesla V100-SXM2", "volta", 300, 877, _peak(125, 0.9)),
    Sheet("Tesla T4", "turing", 70, 5001, _peak(65, 0.32)),
    Sheet("A10", "ampere", 150, 6251, _peak(125, 0.6)),
    Sheet("A30", "ampere", 165, 1215, _peak(165, 0.933)),
    Sheet("A40", "ampere", 300, 7251, _peak(150, 0.696)),
    Sheet("L4", "ada", 72, 6251, _peak(121, 0.3)),
    Sheet("H100 PCIe", "hopper", 350, 1593, _peak(756, 2.0)),
    Sheet("RTX A4000", "ampere", 140, 7001, _peak(77, 0.448)),
    Sheet("RTX 6000 Ada", "ada", 300, 10001, _peak(364, 0.96)),
    Sheet("RTX PRO 6000 Blackwell", "blackwell", 600, 14001, _peak(504, 1.792)),
    Sheet("GeForce RTX 3060", "ampere", 170, 7501, _peak(25.5, 0.36)),
    Sheet("GeForce RTX 4080", "ada", 320, 11201, _peak(97.5, 0.717)),
    Sheet("GeForce RTX 5080", "blackwell", 360, 15001, _peak(112.6, 0.96)),
)


def right_pairs(sheets, load, *, per_watt):
    """Count the pairs of unequal GPU models that esnode's performance estimate ranks as their data
    sheets do. Return that count and the number of all such pairs.
    """

    def gap(pair, peak_of):
        first, second = (peak_of(sheet).work(load) / sheet.watts**per_watt for sheet in pair)
        return first - second

    verdicts = [
        true_gap * gap(pair, lambda sheet: estimate_peak(sheet.reading())) > 0
        for pair in combinations(sheets, 2)
        if (true_gap := gap(pair, lambda sheet: sheet.peak))
    ]
    return sum(verdicts), len(verdicts)
