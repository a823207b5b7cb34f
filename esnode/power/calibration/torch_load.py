"""The self-test's load. It runs under any Python that has PyTorch, so it imports nothing of ours.

It takes its mode from the file that ESNODE_LOAD_MODE_FILE names, and prints `step SECONDS MODE`
about five times a second: the mean time of one step, without the pauses between pulses.
"""

import argparse
import importlib
import os
import random
import sys
import threading
import time
from pathlib import Path
from typing import Any

MODES = ("steady", "full", "memory", "pin", "pulse-5", "pulse-50", "pulse-500")
REPORT_SECONDS = 0.2
QUEUED = 8
"""Operations per step. One product takes 0.5 ms on a B300, too short to keep eight GPUs busy."""
PINNED_BYTES_MAX = 16 * 2**30


class Load:
    """Matrix products or memory copies on every device, in lockstep."""

    def __init__(self, torch: Any, devices: list[str], size: int) -> None:
        self._torch = torch
        self._size = size
        self._gpus = [device for device in devices if device != "cpu"]
        dtype = torch.float16 if self._gpus else torch.float32

        def random_pairs(rows: int) -> list[Any]:  # random values draw more power than zeros
            return [torch.randn(2, rows, size, dtype=dtype, device=device) for device in devices]

        self._matrices = random_pairs(size)
        self._buffers = random_pairs(16 * size)
        self._pinned: Any = None
        self._loads_cpus = threading.Event()
        threading.Thread(target=self._load_cpus, daemon=True).start()

    def _load_cpus(self) -> None:
        matrix = self._torch.randn(self._size // 2, self._size // 2)
        while self._loads_cpus.wait():
            self._torch.mm(matrix, matrix)

    def _step(self, mode: str) -> float:
        started = time.perf_counter()
        count = 1 if mode == "pulse-5" else QUEUED
        for source, target in count * (self._buffers if mode == "memory" else self._matrices):
            if mode == "memory":
                target.copy_(source)
            else:
                self._torch.mm(source, source, out=target)
        for gpu in self._gpus:
            self._torch.cuda.synchronize(gpu)
        return (time.perf_counter() - started) / count

    def run(self, mode: str) -> float:
        """Work for a moment, and return the mean step time."""
        if mode == "full":
            self._loads_cpus.set()
        else:
            self._loads_cpus.clear()
        # Pin at most a quarter of the free memory, once.
        if mode == "pin" and self._gpus and self._pinned is None:
            free_bytes = os.sysconf("SC_AVPHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
            pinned_bytes = min(PINNED_BYTES_MAX, free_bytes // 4)
            self._pinned = self._torch.empty(pinned_bytes, dtype=self._torch.uint8, pin_memory=True)

        # The mode "pulse-N" alternates work and pauses of about N ms each.
        pulse_seconds = (
            int(mode.removeprefix("pulse-")) / 1000 if mode.startswith("pulse-") else 0.0
        )
        step_seconds = list[float]()
        end = time.perf_counter() + REPORT_SECONDS
        while not step_seconds or time.perf_counter() < end:
            # A fixed period would alias with the GPU's sensor, which samples every 100 ms.
            pause_at = time.perf_counter() + pulse_seconds * random.uniform(0.5, 1.5)
            step_seconds.append(self._step(mode))
            while time.perf_counter() < pause_at:
                step_seconds.append(self._step(mode))
            if pulse_seconds:
                time.sleep(pulse_seconds * random.uniform(0.5, 1.5))
        return sum(step_seconds) / len(step_seconds)


def main() -> None:
    """Run until stopped."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mode", choices=MODES, default="steady")
    parser.add_argument("--cpu", action="store_true", help="use the CPU and small matrices")
    options = parser.parse_args()
    torch = importlib.import_module("torch")
    devices = (
        ["cpu"] if options.cpu else [f"cuda:{index}" for index in range(torch.cuda.device_count())]
    )
    if not devices:
        sys.exit("PyTorch sees no GPU; install its CUDA or ROCm build, or give a load after --")
    load = Load(torch, devices, 128 if options.cpu else 8192)
    mode = options.mode
    while True:
        if path := os.environ.get("ESNODE_LOAD_MODE_FILE"):
            wanted = Path(path).read_text(encoding="utf-8")
            if wanted in MODES:
                mode = wanted
        sys.stdout.write(f"step {load.run(mode):.6g} {mode}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
