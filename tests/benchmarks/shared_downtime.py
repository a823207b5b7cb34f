"""`python -m tests.benchmarks.shared_downtime`: migration downtime by size of a shared checkpoint.

One job migrates between two real agents. Before each migration, a file in its directory is written
anew, alternately with 1 MiB and 2 GiB. Downtime is the gap in the job's output; the
job's own save takes under a millisecond. `--directory` selects the file system.
"""

import argparse
import random
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.benchmarks.measuring import machine_line
from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import Release, install

SIZES_MIB = (1, 2048)


def write_weights(path: Path, size_mib: int) -> None:
    block = random.Random(1).randbytes(1024**2)
    with path.open("wb") as file:
        for _ in range(size_mib):
            file.write(block)


def measure(folder: Path, shared: Path, rounds: int, release: Release | None) -> list[float]:
    """Return the downtime of each migration."""
    with ExitStack() as stack:
        rack = UpgradingRack(folder, stack, release)
        rack.form()
        spec = f"workdir: {shared}\ncheckpoint: {{class: app, ready: saved, shared: true}}\n"
        job = rack.submit(ONE, spec)
        source = rack.wait_for(job, ONE)
        for size_mib in SIZES_MIB * rounds:
            write_weights(shared / "weights", size_mib)
            time.sleep(2.0)  # until the previous node's telemetry shows a free GPU
            destination = TWO if source == ONE else ONE
            rack.migrate(job, source, destination)
            source = destination
        return rack.gaps_seconds()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.shared_downtime")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--directory", help="where to put the checkpoint")
    parser.add_argument("--release", help="measure this release instead of the working tree")
    options = parser.parse_args()
    print(machine_line())
    with ExitStack() as stack:

        def scratch(parent: str | None = None) -> Path:
            return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))

        release = install(scratch(), options.release) if options.release else None
        gaps = measure(scratch(), scratch(options.directory), options.rounds, release)
    small = gaps[0::2]
    large = gaps[1::2]
    for size_mib, times in zip(SIZES_MIB, (small, large), strict=True):
        print(f"{size_mib:5} MiB {median(times):6.2f} s ({min(times):.2f} to {max(times):.2f})")
    print(f"ratio of the medians: {median(large) / median(small):.2f}")


if __name__ == "__main__":
    main()
