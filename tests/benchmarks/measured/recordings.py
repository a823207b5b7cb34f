"""Reads public recordings of GPU power, and scales them to an H100.

`tests/benchmarks/README.md` says where to get each file, and where to put it.
"""

import csv
from bisect import bisect_right
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from esnode.drivers.simulated.parts import H100

_WORKING_WATTS = 300
"""A recording is cut to the time from its first to its last reading above this."""
_PROCESS_WATTS = 110
"""The lowest draw of an H100 while a process has it open."""
_PRETRAINING_READINGS = 120
"""Only this many readings, an hour or two of work, are used from runs that last for days."""


class MissingRecording(Exception):
    pass


class Recording(NamedTuple):
    """The draw of one job's GPUs, without a limit below their default."""

    seconds: list[float]
    rows: list[list[float]]

    @property
    def duration_seconds(self) -> float:
        return self.seconds[-1] - self.seconds[0]

    def watts_at(self, elapsed_seconds: float, gpu: int) -> int:
        """Interpolate between readings. The recording repeats in time, and across GPUs."""
        at = self.seconds[0] + elapsed_seconds % self.duration_seconds
        after = bisect_right(self.seconds, at)
        start, end = self.seconds[after - 1 : after + 1]
        first, second = (row[gpu % len(row)] for row in self.rows[after - 1 : after + 1])
        watts = first + (second - first) * (at - start) / (end - start)
        return round(min(max(watts, _PROCESS_WATTS), H100.limit_max_watts))


def _working_part(readings, limit_watts=H100.limit_max_watts, count_max=None) -> Recording:
    scale = H100.limit_max_watts / limit_watts
    scaled = [(at, [scale * watts for watts in row]) for at, row in sorted(readings)]
    working = [index for index, (_, row) in enumerate(scaled) if max(row) > _WORKING_WATTS]
    kept = scaled[working[0] : working[-1] + 1][:count_max]
    return Recording([at for at, _ in kept], [row for _, row in kept])


def _lines(path: Path, *, has_header: bool = True) -> list[list[str]]:
    if not path.is_file():
        raise MissingRecording(f"{path} is missing; tests/benchmarks/README.md names its source")
    with path.open(newline="") as file:
        return list(csv.reader(file))[has_header:]


def checkpointing(folder: Path, steps: int) -> Recording:
    """Read a training run on 8 H100s that saves every `steps` steps.

    Eight lines are one reading.
    """
    lines = _lines(folder / f"training_profile/h100-traces/ckpt{steps}.csv")
    readings = []
    for start in range(0, len(lines) - 8, 8):  # the last line can be cut off
        group = lines[start : start + 8]
        at = datetime.strptime(group[0][0] + "Z", "%Y/%m/%d %H:%M:%S.%f%z").timestamp()
        readings.append((at, [float(line[1].split()[0]) for line in group]))
    return _working_part(readings)


def pretraining(folder: Path, run: str) -> Recording:
    """One node of an OLMo run on H100, read every 30 or 60 s."""
    lines = _lines(folder / f"olmo-co2/environmental-impact-paper/dataframes/{run}-power.csv")
    readings = [(float(line[1]), list(map(float, line[2:]))) for line in lines if all(line)]
    return _working_part(readings, count_max=_PRETRAINING_READINGS)


def batch_serving(folder: Path, model: str, gpus: int, batch: int) -> Recording:
    """A busy vLLM server on H100. Only the total of its GPUs was kept."""
    traces = folder / "openg2g/examples/offline/data/offline/ebac1d5c03f752d2/traces"
    lines = _lines(traces / f"{model}_num_gpus_{gpus}_max_num_seqs_{batch}.csv")
    return _working_part((float(at), [float(watts) / gpus]) for at, watts in lines)


def client_serving(folder: Path, run: str) -> Recording:
    """A vLLM server with 1 or 32 clients, on an RTX PRO 6000 of 600 W."""
    runs = folder / "MMBT-Messy-Model-Bench-Tests/hardware-tests/vllm-power-sweep-2026-04-29"
    lines = _lines(runs / run / "power_600w.csv", has_header=False)
    return _working_part(((float(line[0]), [float(line[2])]) for line in lines), 600)


def reinforcement_learning(folder: Path) -> dict[str, Recording]:
    """Steps of GRPO and of PPO, on an A100 of 300 W."""
    runs = groupby(_lines(folder / "rl-steps.csv"), key=lambda line: line[0])
    return {
        run: _working_part(((float(at), [float(watts)]) for _, at, watts in lines), 300)
        for run, lines in runs
    }
