"""Detects GPU contexts, and their memory, that the driver still holds for exited processes."""

from collections.abc import Callable, Collection

import trio

from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver

ANSWER_SECONDS = 5.0


class GpuContexts:
    """Queries the driver serially, so a hung driver blocks only one thread."""

    def __init__(self, make_driver: Callable[[], GpuDriver]) -> None:
        self._make_driver = make_driver
        self._limiter = trio.CapacityLimiter(1)

    async def why_left(self, gpus: Collection[str], pids: Collection[int]) -> str:
        """Describe any of these pids still listed on these GPUs; empty if none."""
        if not gpus or not pids:
            return ""
        with trio.move_on_after(ANSWER_SECONDS):
            return await trio.to_thread.run_sync(
                self._check_gpus, gpus, pids, abandon_on_cancel=True, limiter=self._limiter
            )
        return f"the GPU driver has not answered for {ANSWER_SECONDS:g} s"

    def _check_gpus(self, gpus: Collection[str], pids: Collection[int]) -> str:
        """Check each GPU, skipping lost GPUs because they cannot run anything."""
        driver = self._make_driver()
        try:
            for gpu in driver.discover().gpus:
                if gpu.uuid not in gpus:
                    continue
                try:
                    processes = driver.read(gpu).processes or ()
                except DeviceFault:
                    continue
                left = [process.pid for process in processes if process.pid in pids]
                if left:
                    return (
                        f"GPU {gpu.index} still lists pid {left[0]}, which has ended: "
                        "if that lasts, reset the GPU"
                    )
        except DriverUnavailable:
            return ""
        finally:
            driver.release()
        return ""


async def none_left(gpus: Collection[str], pids: Collection[int]) -> str:
    """Report no leftover contexts; used when there is no GPU driver."""
    return ""
