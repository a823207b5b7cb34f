"""The state and the batches of the plain training loops."""

import gc
import os
import time
from pathlib import Path

import common
import torch
import torch.distributed as dist


class Training:
    """The state of a training run. It loads its checkpoint, if there is one."""

    def __init__(self, options):
        self.options = options
        self.path = Path(options.output) / "state.pt"
        self.network = common.tiny_network()
        self.optimizer = torch.optim.SGD(self.network.parameters(), lr=0.1, momentum=0.9)
        self.step = 0
        if self.path.exists():
            state = torch.load(self.path)
            self.network.load_state_dict(state["network"])
            self.optimizer.load_state_dict(state["optimizer"])
            self.step = state["step"]
        self.rank = 0
        self.model = self.network
        if "RANK" in os.environ:
            if not dist.is_initialized():
                dist.init_process_group("gloo")
            self.rank = dist.get_rank()
            self.model = torch.nn.parallel.DistributedDataParallel(self.network)

    def batches(self):
        data = common.Tokens(self.options.rows)
        steps = range(self.step, self.options.steps)
        rows = [[(step * 2 + self.rank) % len(data)] for step in steps]
        return torch.utils.data.DataLoader(
            data, batch_sampler=rows, num_workers=self.options.workers
        )

    def train_on(self, batch):
        time.sleep(common.step_delay_seconds(self.options))
        self.optimizer.zero_grad()
        common.loss_of(self.model, batch).backward()
        self.optimizer.step()
        self.step += 1
        common.report(f"step {self.step}")

    def on_any_rank(self, flag):
        value = torch.tensor(int(flag))
        if dist.is_initialized():
            dist.all_reduce(value)
        return bool(value)

    def save(self):
        if self.rank == 0:
            common.report("saving")
            time.sleep(self.options.save_seconds)
            self.path.parent.mkdir(parents=True, exist_ok=True)
            state = {
                "network": self.network.state_dict(),
                "optimizer": self.optimizer.state_dict(),
                "step": self.step,
            }
            torch.save(state, self.path.with_suffix(".tmp"))
            self.path.with_suffix(".tmp").replace(self.path)
            common.report(f"saved {self.step}")
        if dist.is_initialized():
            dist.barrier()

    def close(self):
        if dist.is_initialized():
            # If DDP frees the group, it holds the GIL while it joins threads that may need the GIL.
            self.model = self.network
            gc.collect()
            dist.destroy_process_group()
