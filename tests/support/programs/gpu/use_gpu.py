"""Uses a GPU as a job would, with plain allocations and a steady load.

It runs in the machine's own Python, and prints each fact as a line of JSON. Its times are those of
the monotonic clock, which all processes of a machine share.
"""

import argparse
import json
import os
import time
from pathlib import Path

LONGEST_SECONDS = 240
"""The program ends by itself, even if the test that started it was killed."""


class Torch:
    def __init__(self):
        import torch

        self.torch = torch
        self.matrix = None

    def devices(self):
        cuda = self.torch.cuda
        return [f"GPU-{cuda.get_device_properties(n).uuid}" for n in range(cuda.device_count())]

    def allocate(self, size_bytes):
        self.block = self.torch.empty(size_bytes, dtype=self.torch.uint8, device="cuda")
        # A real job runs kernels, whose code and workspace are part of its context.
        small = self.torch.ones(64, 64, device="cuda")
        (small @ small).sum().item()

    def compute(self):
        if self.matrix is None:
            self.matrix = self.torch.randn(8192, 8192, dtype=self.torch.half, device="cuda")
        for _ in range(50):
            self.matrix @ self.matrix
        self.torch.cuda.synchronize()

    def end_load(self):
        self.matrix = None

    def fail_assertion(self):
        table = self.torch.nn.Embedding(4, 4).cuda()
        table(self.torch.tensor([9], device="cuda")).sum().item()


class Jax:
    def __init__(self):
        import jax

        self.jax = jax

    def devices(self):
        return [device.device_kind for device in self.jax.devices("gpu")]

    def allocate(self, size_bytes):
        # In this order, because each region that JAX reserves is at least as large as the last.
        small = self.jax.numpy.ones((64, 64))
        (small @ small).block_until_ready()
        self.block = self.jax.numpy.zeros(size_bytes // 4, "float32").block_until_ready()


class StandIn:
    """Tells `StandInMachine` what this process uses, in a file that is named by its PID."""

    def __init__(self):
        self.folder = Path(os.environ["STAND_IN_USES"])
        self.gpus = json.loads((self.folder / "gpus.json").read_text())
        self.use = {}

    def devices(self):
        names = os.environ.get("CUDA_VISIBLE_DEVICES", ",".join(self.gpus)).split(",")
        return [uuid for n, uuid in enumerate(self.gpus) if uuid in names or str(n) in names]

    def allocate(self, size_bytes):
        if size_bytes > self.gpus[self.devices()[0]]:
            raise MemoryError("CUDA out of memory")
        self._publish(size_bytes=size_bytes)

    def compute(self):
        self._publish(is_busy=True)
        time.sleep(0.1)

    def end_load(self):
        self._publish(is_busy=False)

    def fail_assertion(self):
        self._publish(has_failed_assertion=True)
        raise RuntimeError("CUDA error: device-side assert triggered")

    def _publish(self, **facts):
        self.use.update(facts)
        fresh = self.folder / f"{os.getpid()}.new"
        fresh.write_text(json.dumps(self.use))
        fresh.replace(fresh.with_suffix(".use"))


def say(**facts):
    print(json.dumps(facts), flush=True)


def main():
    frameworks = {"torch": Torch, "jax": Jax, "stand-in": StandIn}
    parser = argparse.ArgumentParser()
    parser.add_argument("framework", choices=frameworks)
    parser.add_argument("--bytes", type=int)
    parser.add_argument("--busy", action="store_true")
    parser.add_argument("--rest", type=float, default=0, help="idle seconds after the load")
    parser.add_argument("--fail-assertion", action="store_true")
    parser.add_argument("--until", type=Path, help="keep the GPU until this file exists")
    options = parser.parse_args()

    say(pid=os.getpid(), started_at=time.perf_counter())
    gpu = frameworks[options.framework]()
    say(devices=gpu.devices())
    if options.bytes is not None:
        gpu.allocate(options.bytes)
    if options.fail_assertion:
        gpu.fail_assertion()
    say(ready_at=time.perf_counter())
    deadline = time.perf_counter() + LONGEST_SECONDS
    while options.until and not options.until.exists() and time.perf_counter() < deadline:
        if options.busy:
            gpu.compute()
        else:
            time.sleep(0.1)
    if options.busy:
        gpu.end_load()
        time.sleep(options.rest)
    say(ended_at=time.perf_counter())


if __name__ == "__main__":
    main()
