"""What a GPU's driver still lists of processes that have ended.

Its own file because it is the second half of the proof that a job is gone: a process may be out of
the process table while the driver still holds its context, and its memory. It must not know jobs.
"""

from collections.abc import Callable, Collection

import trio

from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver

ANSWER_SECONDS = 5.0


class GpuContexts:
    """Asks the driver, one question at a time; one that never answers holds one thread."""

    def __init__(self, make_driver: Callable[[], GpuDriver]) -> None:
        self._make_driver = make_driver
        self._limiter = trio.CapacityLimiter(1)

    async def why_left(self, gpus: Collection[str], pids: Collection[int]) -> str:
        """Empty once none of these GPUs lists any of these; else which does, in one line."""
        if not gpus or not pids:
            return ""
        with trio.move_on_after(ANSWER_SECONDS):
            return await trio.to_thread.run_sync(
                self._look, gpus, pids, abandon_on_cancel=True, limiter=self._limiter
            )
        return f"the driver of its GPUs has not answered for {ANSWER_SECONDS:g} s"

    def _look(self, gpus: Collection[str], pids: Collection[int]) -> str:
        """A GPU that is lost lists nothing, and runs nothing: the processes' own end must do."""
        driver = self._make_driver()
        try:
            for gpu in driver.discover().gpus:
                if gpu.uuid not in gpus:
                    continue
                try:
                    processes = driver.read(gpu).processes or ()
                except DeviceFault:
                    continue
                left = [one.pid for one in processes if one.pid in pids]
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
    """Where there is no driver to ask."""
    return ""
