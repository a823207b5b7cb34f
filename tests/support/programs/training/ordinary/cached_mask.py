"""A Lightning script that creates a random input mask at its first use, and caches it."""

import functools
from typing import Any

import tiny
import torch


@functools.cache
def mask(width: int) -> torch.Tensor:
    return torch.rand(width)


class Masked(tiny.Module):
    def training_step(self, batch: Any, _: int) -> Any:
        return self.net(batch["x"] * mask(4), batch["labels"])["loss"]


tiny.fit(Masked())
