"""A Lightning script that deletes a model attribute (a loss prior) when the warm-up ends."""

from typing import Any

import tiny
import torch


class WithPrior(tiny.Module):
    def __init__(self) -> None:
        super().__init__()
        self.prior = torch.ones(1)

    def training_step(self, batch: Any, _: int) -> Any:
        if self.global_step == 2:
            del self.prior
        loss = self.net(**batch)["loss"]
        if hasattr(self, "prior"):
            loss = loss + (self.net.head.bias - self.prior).square().sum()
        return loss


tiny.fit(WithPrior())
