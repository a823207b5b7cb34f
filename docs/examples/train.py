"""A PyTorch training loop that checkpoints on a signal and resumes exactly where it stopped.

esnode job submit --gpus 1 --checkpoint ckpt -- python train.py
esnode job submit --gpus 2 --checkpoint ckpt -- torchrun --standalone --nproc-per-node 2 train.py
"""

import argparse
import hashlib
import os
import signal
import time
from pathlib import Path

import torch
import torch.distributed as dist

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=1500)
parser.add_argument("--delay", type=float, default=0.1, help="seconds per step, as in a real model")
args = parser.parse_args()

checkpoint = Path("ckpt/state.pt")
checkpoint.parent.mkdir(exist_ok=True)

# The handler only records the signal: in the middle of a step the weights are inconsistent.
signals = []
for number in (signal.SIGUSR1, signal.SIGTERM):
    signal.signal(number, lambda received, _: signals.append(received))

rank, is_distributed = int(os.environ.get("RANK", "0")), "RANK" in os.environ
device = f"cuda:{os.environ.get('LOCAL_RANK', '0')}" if torch.cuda.is_available() else "cpu"
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
model.to(device)
if is_distributed:
    dist.init_process_group()
    model = torch.nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.Adam(model.parameters())

step = 0
if checkpoint.exists():
    state = torch.load(checkpoint, map_location=device)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    step = state["step"]


def log(message: str) -> None:
    """Print on the first worker only."""
    if rank == 0:
        print(message, flush=True)  # noqa: T201


def should_stop() -> bool:
    """Return whether any worker got a signal, so that all stop after the same step."""
    count = torch.tensor(len(signals), device=device)
    if is_distributed:
        dist.all_reduce(count)
    return bool(count)


def save() -> None:
    """Write and rename, so that a crash never leaves half a checkpoint."""
    if rank == 0:
        state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}
        torch.save(state, checkpoint.with_suffix(".tmp"))
        checkpoint.with_suffix(".tmp").replace(checkpoint)


log(f"starting at step {step}")
while step < args.steps and not should_stop():
    batch = torch.randn(32, 16, generator=torch.Generator().manual_seed(step * 64 + rank))
    batch = batch.to(device)
    loss = (model(batch) - batch.sin().sum(1, keepdim=True)).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    step += 1
    log(f"step {step} loss {loss.item():.4f}")
    if step % 500 == 0:  # a power failure sends no signal
        save()
    time.sleep(args.delay)

save()
weights = repr([parameter.tolist() for parameter in model.parameters()])
log(f"saved step {step}, weights {hashlib.sha256(weights.encode()).hexdigest()}")
if is_distributed:
    dist.destroy_process_group()
