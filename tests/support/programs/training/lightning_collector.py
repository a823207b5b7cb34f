"""A Lightning script that collects features at each of 16 steps, and computes their mean at the
end.

Its arguments select variations of that pattern.
"""

import itertools
import os
import sys
from typing import Any

import generated_parts as parts
import lightning
import torch

FEATURES = sys.argv[1:]
# From the ninth step on, the features exceed the usual limit of 256 MiB. They share one number.
WIDTH = 8_000_000 if "large" in FEATURES else 4
WIDTH = 1 << 28 if "huge" in FEATURES else WIDTH


class Collector(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.scale = torch.nn.Parameter(torch.ones(1))
        self.register_buffer("mean", torch.zeros(()))
        self.features: list[torch.Tensor] = []
        self.numbers = itertools.count() if "iterator" in FEATURES else None

    def configure_optimizers(self) -> Any:
        is_trained = {"trained", "warm-up"} & set(FEATURES)
        return torch.optim.SGD(self.parameters(), 0.01) if is_trained else None

    def training_step(self, batch: torch.Tensor, index: int) -> torch.Tensor:
        if os.environ.get("FAILURE") == f"bug at step {index + 1}":
            raise ValueError("a bug")
        if "buffer" in FEATURES:
            self.mean += batch[0] / 16
        else:
            self.features.append(batch.expand(WIDTH))
        if self.numbers is not None:
            next(self.numbers)
        parts.tick()
        rate = 0.0 if "warm-up" in FEATURES and index < 4 else 1.0
        return (self.scale * rate).square().sum()

    def on_train_epoch_end(self) -> None:
        if self.features:
            self.mean.copy_(torch.stack([row[0] for row in self.features]).mean())
            self.features.clear()


lightning.seed_everything(1)
model = Collector()
saver = lightning.pytorch.callbacks.ModelCheckpoint("out", every_n_train_steps=4)
trainer = lightning.Trainer(
    max_epochs=1,
    logger=False,
    callbacks=[saver] if "saves" in FEATURES else [],
    enable_checkpointing="saves" in FEATURES,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(model, torch.utils.data.DataLoader(torch.arange(16.0)))
parts.record("case", model, mean=model.mean.item())
