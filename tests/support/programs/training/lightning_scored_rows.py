"""A Lightning script that builds a new data set at the end of each epoch.

The new rows carry baseline scores, which the training uses from then on.
"""

import os
from typing import Any

import lightning
import torch
from ordinary import tiny

RANKS_COUNT = int(os.environ.get("WORLD_SIZE", 1))


class Scored(torch.utils.data.Dataset):
    def __init__(self, rows: Any) -> None:
        self.rows = rows

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, index: int) -> dict[str, torch.Tensor]:
        return {**self.rows[index], "baseline": self.rows[index]["x"].sum(0, keepdim=True)}


class Baseline(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.share = 0

    def forward(self, batch: Any) -> Any:
        return batch["baseline"] if self.share else 0


class Module(tiny.Module):
    def __init__(self) -> None:
        super().__init__()
        self.baseline = Baseline()

    def setup(self, stage: str) -> None:
        self.rows: Any = torch.utils.data.Subset(tiny.ROWS, range(16))

    def train_dataloader(self) -> Any:
        return torch.utils.data.DataLoader(self.rows, 4 // RANKS_COUNT)

    def training_step(self, batch: Any, _: int) -> Any:
        return self.net(batch["x"], batch["labels"] - self.baseline(batch))["loss"]

    def on_train_epoch_end(self) -> None:
        self.baseline.share = 1
        self.rows = Scored(self.rows)


lightning.Trainer(
    max_epochs=4,
    accelerator="cpu",
    devices=RANKS_COUNT,
    reload_dataloaders_every_n_epochs=1,
    default_root_dir="out",
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
).fit(Module())
