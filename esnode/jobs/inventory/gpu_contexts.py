"""Asks the driver what remains on a job's GPUs after the job's processes have exited.

The driver can keep a GPU context for a process that has exited. The job runner treats a job as
ended only once no such context remains, so that the job never runs twice.
"""

from collections.abc import Callable, Collection
from functools import partial

import trio

from cluster.base.structs import replace
from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.gpu_work import MPS_SERVER

ANSWER_SECONDS = 5.0
"""The server of CUDA's Multi-Process Service. It outlives its clients, so it is not work."""

_Describe = Callable[[str, GpuReading], str]
"""Given a GPU's display name and reading, returns a finding or an empty string."""


class GpuContexts:
    """Queries the driver serially, so a hung driver blocks only one thread."""

    def __init__(self, make_driver: Callable[[], GpuDriver]) -> None:
        self._make_driver = make_driver
        self._limiter = trio.CapacityLimiter(1)

    async def why_left(self, gpus: Collection[str], pids: Collection[int]) -> str:
        """Describe any of these pids still listed on these GPUs; empty if none."""
        return await self._ask(gpus, partial(_describe_contexts, pids)) if pids else ""

    async def other_work(self, gpus: Collection[str], sharer_pids: Collection[int] = ()) -> str:
        """Name a process that still works on these GPUs, except those of a shared GPU's jobs."""
        return await self._ask(gpus, partial(_describe_work, sharer_pids))

    async def _ask(self, gpus: Collection[str], describe: _Describe) -> str:
        if not gpus:
            return ""
        with trio.move_on_after(ANSWER_SECONDS):
            return await trio.to_thread.run_sync(
                self._check_gpus, gpus, describe, abandon_on_cancel=True, limiter=self._limiter
            )
        return f"the GPU driver has not answered for {ANSWER_SECONDS:g} s"

    def _check_gpus(self, gpus: Collection[str], describe: _Describe) -> str:
        """Check each GPU, skipping lost GPUs because they cannot run anything."""
        driver = self._make_driver()
        try:
            for gpu in driver.discover().gpus:
                if gpu.uuid not in gpus:
                    continue
                try:
                    reading = driver.read(gpu)
                except DeviceFault:
                    continue
                if line := describe(f"GPU {gpu.index}", reading):
                    return line
        except DriverUnavailable:
            return ""
        finally:
            driver.release()
        return ""


def _describe_contexts(pids: Collection[int], gpu: str, reading: GpuReading) -> str:
    for process in reading.processes or ():
        if process.pid in pids:
            advice = "if that lasts, reset the GPU"
            return f"{gpu} still lists pid {process.pid}, which has ended: {advice}"
    return ""


def _describe_work(sharer_pids: Collection[int], gpu: str, reading: GpuReading) -> str:
    # Utilization lags behind an exit, and would make a desktop's processes count as work.
    for process in replace(reading, utilization_ratio=None).work_processes:
        name = process.name or "a hidden process"
        if MPS_SERVER not in name and process.pid not in sharer_pids:
            return f"{name} (pid {process.pid}) still uses {gpu}"
    return ""
