"""A seeded Lightning script that uses coding patterns from real programs, selected by its
arguments.
"""

import collections
import csv
import sys
import time
import types
from pathlib import Path

import generated_parts as parts
import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from lightning_parts import QUIET, Regression, Rows

FEATURES = sys.argv[1:]


class Model(Regression):
    strict_loading = False

    def on_save_checkpoint(self, checkpoint):
        if "partial" in FEATURES:
            del checkpoint["state_dict"]["layers.2.weight"]

    if "empty-method" in FEATURES:

        def load_state_dict(self, *_, **__):
            return torch.nn.modules.module._IncompatibleKeys([], [])


class CollectingModel(Model):
    """Collects an epoch's losses, and creates a helper at its first batch."""

    def __init__(self, rate):
        super().__init__(rate)
        self.outputs = []

    def loss(self, batch):
        if not hasattr(self, "helper"):
            is_class = "lazy-class" in FEATURES
            self.helper = (
                collections.namedtuple("Output", "loss") if is_class else types.SimpleNamespace()
            )
        return super().loss(batch)

    def training_step(self, batch, _):
        loss = self.loss(batch)
        self.outputs.append({"loss": loss.detach()})
        return loss

    def on_train_epoch_end(self):
        self.log("mean", sum(output["loss"] for output in self.outputs) / len(self.outputs))
        self.outputs.clear()


lightning.seed_everything(0)
root = f"out/{time.time_ns()}" if "dated" in FEATURES else "out"
logger = CSVLogger(root)
log_folder = logger.log_dir if "reads-folder" in FEATURES else f"{root}/lightning_logs/version_0"
# The score falls, so the first epoch stays the best.
best = ModelCheckpoint(f"{root}/models", "best", monitor="score", mode="max", save_last=True)
trainer = lightning.Trainer(max_epochs=4, logger=logger, callbacks=[best], **QUIET)
is_collecting = {"lazy-class", "lazy-object"} & set(FEATURES)
trainer.fit(CollectingModel(0.01) if is_collecting else Model(0.01), Rows())
parts.record_lightning("case", trainer)
with Path(log_folder, "metrics.csv").open() as file:
    rows = list(csv.reader(file))
models = {path.name: parts.best_weights(path) for path in Path(root, "models").iterdir()}
parts.record("files", trainer.lightning_module, rows=rows, models=models)
