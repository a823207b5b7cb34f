"""Takes 20 optimizer steps in each of several ways of calling a PyTorch optimizer.

After each way, it prints the way's name and waits for a line on standard input.
"""

import importlib
import os
import sys

import torch

STEPS = 20


class Subclass(torch.optim.SGD):
    def step(self, closure=None):
        return super().step(closure)


def optimizer_of(kind=torch.optim.SGD):
    weight = torch.nn.Parameter(torch.ones(2))
    weight.grad = torch.ones(2)
    return kind([weight], lr=0.01)


def train(name, *steps):
    for _ in range(STEPS):
        for step in steps:
            step()
    print(name, flush=True)
    sys.stdin.readline()


first = optimizer_of()
train("one optimizer", first.step)
train("two optimizers", first.step, optimizer_of(torch.optim.Adam).step)
train("a subclass", first.step, optimizer_of(Subclass).step)
if os.fork() == 0:
    first.step()
    os._exit(0)
os.wait()
train("after a fork", first.step)
sys.path.insert(0, os.path.join(os.path.dirname(__file__), "stand_ins"))
engine = importlib.import_module("deepspeed.runtime.engine").DeepSpeedEngine(first, groups_count=13)
train("DeepSpeed", engine.step)
torch._dynamo.config.error_on_recompile = True
train("compiled", torch.compile(lambda: first.step(), backend="eager"))
