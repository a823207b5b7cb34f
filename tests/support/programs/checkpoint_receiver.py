"""Transfers a checkpoint within one process, which a test may kill.

Usage: `python -m tests.support.programs.checkpoint_receiver SOURCE STATE RATE FREE`

RATE is in bytes per second. FREE overrides the free disk space in bytes (0: query the disk).
Prints `begun`, then the result.
"""

import sys
from pathlib import Path

import trio

from esnode.jobs.migration.checkpoints.disks import free_bytes
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.checkpoints.fetch_state import FetchSettings
from esnode.jobs.migration.checkpoints.staging import StagingArea
from tests.support.builders.checkpoint_trees import ROOMY, DirectTransport, offered


async def main(source: Path, state: Path, rate: int, free: int) -> None:
    bench = await offered(source, state)
    bench.staging = StagingArea(state, ROOMY, free=lambda at: free or free_bytes(at))
    way = DirectTransport(bench.serving)
    print("begun", flush=True)
    try:
        await bench.pull(way, FetchSettings(rate_bytes_per_second_max=rate)).run()
    except CheckpointRefused as error:
        print(f"{type(error).__name__}: {error}")
    else:
        print("whole")
    print(way.carried_bytes, way.count)


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
