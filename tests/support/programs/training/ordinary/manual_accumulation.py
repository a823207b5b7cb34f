"""A Lightning script that accumulates the gradients of a second optimizer over six batches."""

from typing import Any

import tiny
import torch


class Module(tiny.Module):
    def __init__(self) -> None:
        super().__init__()
        self.automatic_optimization = False

    def training_step(self, batch: Any, index: int) -> None:
        head, body = self.optimizers()
        self.manual_backward(self.net(**batch)["loss"])
        head.step()
        head.zero_grad()
        if (4 * self.current_epoch + index) % 6 == 5:
            body.step()
            body.zero_grad()

    def configure_optimizers(self) -> Any:
        return [
            torch.optim.SGD(part.parameters(), lr=0.05) for part in (self.net.head, self.net.body)
        ]


tiny.fit(Module())
