"""`python -m tests.benchmarks.minute_history`: the size and CPU time of the default history."""

import random
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import trio

from cluster.base.structs import replace
from esnode.agent.api.routes.minute_history import MinuteHistoryApi, Options
from esnode.config import Config
from esnode.insights.history.minutes.recorder import DomainReading, MinuteRecorder
from esnode.model.domain_draw import Load, add_loads
from tests.support.builders.snapshots import rich_snapshot

DAYS = 9
DOMAINS = ("rack:r01", "phase:r01.l1", "bank:r01.b1", "row:a")
START = 1_800_000_000


def noisy_snapshots(rng):
    """Yield snapshots of eight GPUs whose readings vary over their whole range, the worst case."""
    snapshot = rich_snapshot()
    gpu = snapshot.gpus[0]

    def noisy(index):
        reading = replace(
            gpu.reading,
            power_average_watts=rng.uniform(70, 700),
            utilization_ratio=rng.random(),
            memory_used_bytes=rng.randrange(80 * 2**30),
            temperature_celsius=rng.uniform(30, 85),
        )
        return replace(gpu, uuid=f"GPU-{index}", reading=reading)

    return [replace(snapshot, gpus=tuple(map(noisy, range(8)))) for _ in range(997)]


def main():
    rng, now = random.Random(1), [0]
    snapshots = noisy_snapshots(rng)

    def domains():
        draw = add_loads([Load(rng.randint(3000, 9000))], None, 8640)
        return [DomainReading(domain, draw, None) for domain in DOMAINS]

    def clock():
        return START + now[0]

    with tempfile.TemporaryDirectory() as folder:
        recorder = MinuteRecorder(Path(folder), Config(), domains, clock)
        started = time.process_time()
        for seconds in range(0, DAYS * 86_400, 5):
            now[0] = seconds
            written_at = recorder._tick_seconds
            recorder.observe(replace(rng.choice(snapshots), taken_at_seconds=seconds))
            if recorder._tick_seconds != written_at:
                recorder.record(seconds, *recorder._latest())
        core_ratio = (time.process_time() - started) / (DAYS * 86_400)
        size = sum(file.stat().st_size for file in recorder.folder.iterdir())
        print(f"after {DAYS} days: {size / 2**20:.1f} MiB, and {core_ratio:.4%} of a core")

        api = MinuteHistoryApi(recorder, SimpleNamespace(), clock)
        week = Options(metric="gpu_*,node_*", seconds=7 * 86_400)
        for name, query in {
            "a node": lambda: api._series(week),
            "a rack": api._highest_draws,
        }.items():
            started = time.process_time()
            trio.run(query)
            print(f"the week of {name}: {time.process_time() - started:.2f} s of CPU")
        recorder.close()


if __name__ == "__main__":
    main()
