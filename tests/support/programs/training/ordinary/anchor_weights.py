"""A Lightning script that pulls the weights towards those at the start of training (L2-SP)."""

from typing import Any

import tiny


class Module(tiny.Module):
    def on_train_start(self) -> None:
        self.anchor = {name: weight.detach().clone() for name, weight in self.named_parameters()}

    def training_step(self, batch: Any, _: int) -> Any:
        drift = sum(
            (weight - self.anchor[name]).square().sum() for name, weight in self.named_parameters()
        )
        return self.net(**batch)["loss"] + drift


tiny.fit(Module())
