"""`python -m tests.benchmarks.checkpoints [--mib N] [--folder DIR]`.

One file of N MiB (256) and a thousand of 16 KiB, from one folder to another of the same disk:

- **ours**: over mutual TLS on loopback; source and destination are separate processes, as on two
  nodes. Each chunk is hashed by the source beforehand (the row `describe`), and read back and
  hashed by the destination; everything is on disk at the end.
- **TLS and SHA-256 alone**: the same transfer with blocking calls in C and no disk, as a baseline
  for the machine's speed in that round.
- **rsync**: `rsync --daemon` on loopback: no encryption, no hash unless `--checksum`.
- **scp**: needs a server; reported as missing without one.
- **cp**: no network, no hash; `cp -r` and `sync`.

All of them end with `sync -f`. The order is reversed in the second round. The last line compares
CPU time: that of both our processes, with that of rsync and one `sha256sum` on each side.
"""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.benchmarks.measuring import machine_line
from tests.support.harness.third_party.peer_processes import free_port

MIB = 2**20
SMALL_COUNT, SMALL_BYTES = 1000, 16 * 1024
ROUNDS = 3


def make_source(folder: Path, size_mib: int) -> float:
    """Write the source tree, and return its size in MiB."""
    rng = random.Random(1)
    (folder / "small").mkdir(parents=True)
    with (folder / "big").open("wb") as file:
        for _ in range(size_mib):
            file.write(rng.randbytes(MIB))
    for number in range(SMALL_COUNT):
        (folder / "small" / str(number)).write_bytes(rng.randbytes(SMALL_BYTES))
    return size_mib + SMALL_COUNT * SMALL_BYTES / MIB


def run(*command: str) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def rsync_daemon(folder: Path, source: Path) -> Iterator[str]:
    """Run an rsync daemon that serves the source, and yield its URL."""
    port = free_port()
    settings = folder / "rsyncd.conf"
    settings.write_text(f"use chroot = no\n[source]\npath = {source}\nuid = 0\ngid = 0\n")
    command = ["rsync", "--daemon", "--no-detach", f"--config={settings}", f"--port={port}"]
    with subprocess.Popen([*command, "--address=127.0.0.1"]) as daemon:
        time.sleep(0.5)
        try:
            yield f"rsync://127.0.0.1:{port}/source/"
        finally:
            daemon.terminate()


def ours(source: Path, target: Path) -> dict[str, float]:
    """Return the seconds that esnode takes to hash the source, and to transfer it."""
    command = [
        sys.executable,
        "-m",
        "tests.benchmarks.checkpoints.destination",
        str(source),
        str(target),
    ]
    done = subprocess.run(command, check=True, capture_output=True, text=True)
    return {name: float(value) for name, value in map(str.split, done.stdout.splitlines())}


def children_cpu_seconds(work: Callable[[], object]) -> float:
    before = os.times()
    work()
    after = os.times()
    return after.children_user + after.children_system - sum(before[2:4])


def cpu_ratios(folder: Path, source: Path) -> list[float]:
    """Return our CPU time divided by that of rsync and `sha256sum`, for every round."""
    target = folder / "target"

    def with_rsync_and_hashes() -> None:
        with rsync_daemon(folder, source) as address:
            run("rsync", "-a", address, f"{target}/")
            time.sleep(0.5)  # the daemon must collect its child, whose CPU time counts
        for tree in (source, target):
            run("find", str(tree), "-type", "f", "-exec", "sha256sum", "{}", "+")
        run("sync", "-f", str(folder))

    ratios = []
    for _ in range(ROUNDS):
        our_seconds = children_cpu_seconds(lambda: ours(source, target))
        shutil.rmtree(target)
        ratios.append(our_seconds / children_cpu_seconds(with_rsync_and_hashes))
        shutil.rmtree(target)
    return ratios


def measure(folder: Path, source: Path) -> dict[str, list[float]]:
    """Return each method's duration in seconds, for every round."""
    seconds: dict[str, list[float]] = {}

    def timed(name: str, work: Callable[[Path], None]) -> None:
        target = folder / "target"
        run("sync", "-f", str(folder))
        began = time.perf_counter()
        work(target)
        run("sync", "-f", str(folder))
        seconds.setdefault(name, []).append(time.perf_counter() - began)
        shutil.rmtree(target)

    def with_ours() -> None:
        for name, value in ours(source, folder / "target").items():
            seconds.setdefault(name, []).append(value)
        shutil.rmtree(folder / "target")

    def with_tls_alone() -> None:
        size_mib = (source / "big").stat().st_size // MIB
        limit = [sys.executable, "-m", "tests.benchmarks.checkpoints.limit"]
        command = [*limit, str(folder / "limit"), str(size_mib)]
        done = subprocess.run(command, check=True, capture_output=True, text=True)
        whole_mib = size_mib + SMALL_COUNT * SMALL_BYTES / MIB
        took = float(done.stdout) * whole_mib / size_mib
        seconds.setdefault("TLS and SHA-256 alone", []).append(took)
        shutil.rmtree(folder / "limit")

    def with_rsync() -> None:
        if shutil.which("rsync") is None:
            print("rsync: not here (package rsync)")
            return
        with rsync_daemon(folder, source) as address:
            timed("rsync, no encryption", lambda at: run("rsync", "-a", address, f"{at}/"))

    def with_cp() -> None:
        timed("cp, no network", lambda at: run("cp", "-r", str(source), str(at)))

    parts = [with_ours, with_tls_alone, with_rsync, with_cp]
    for _ in range(ROUNDS):
        for part in parts:
            part()
        parts.reverse()
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.checkpoints")
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("--folder", type=Path, help="on the disk that is to be measured")
    options = parser.parse_args()
    print(machine_line())
    if shutil.which("sshd") is None:
        print("scp: not measured, as there is no sshd here (package openssh-server)")
    with tempfile.TemporaryDirectory(dir=options.folder) as name:
        folder = Path(name)
        size_mib = make_source(folder / "source", options.mib)
        rows = measure(folder, folder / "source")
        ratios = cpu_ratios(folder, folder / "source") if shutil.which("rsync") else []
    print(f"{size_mib:.0f} MiB, {SMALL_COUNT + 1} files; MiB/s: median (slowest to fastest)")
    for what, took in sorted(rows.items()):
        rates = sorted(size_mib / one for one in took)
        print(f"{what:24} {rates[len(rates) // 2]:7.0f} ({rates[0]:.0f} to {rates[-1]:.0f})")
    print("CPU time / rsync and sha256sum:", *(f"{ratio:.2f}" for ratio in sorted(ratios)))
    print(machine_line())


if __name__ == "__main__":
    main()
