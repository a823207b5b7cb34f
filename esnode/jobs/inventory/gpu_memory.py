"""Says how much GPU memory a job uses. No I/O."""

from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.gpu import GpuReading


def reports_process_memory(reading: GpuReading) -> bool:
    """Whether the memory of each process on a GPU is known, and can be traced to a job."""
    if reading.processes is None or reading.unlisted_process_count > len(
        reading.unlisted_processes
    ):
        return False
    # A process without a name is in a PID namespace that the agent cannot see.
    return all(
        process.memory_used_bytes is not None and process.name is not None
        for process in (*reading.work_processes, *reading.unlisted_processes)
    )


def process_bytes(workload: Workload, gpu: str) -> int:
    """Add up the known memory of a workload's processes on one GPU."""
    processes = (entry.process for entry in workload.processes if entry.gpu == gpu)
    return sum(process.memory_used_bytes or 0 for process in processes)


def used_bytes(workload: Workload, reading: GpuReading) -> int | None:
    """Return the memory that an esnode job uses on one of its GPUs; None if unknown."""
    if reports_process_memory(reading):
        return process_bytes(workload, reading.identity.uuid)
    if reading.memory_used_bytes is None or (workload.job and workload.job.shares_gpu):
        return None
    return max(0, reading.memory_used_bytes - (reading.memory_reserved_bytes or 0))
