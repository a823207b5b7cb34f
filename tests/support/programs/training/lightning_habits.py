"""A seeded Lightning script with habits of real programs. Its arguments name them."""

import csv
import sys
import time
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


lightning.seed_everything(0)
root = f"out/{time.time_ns()}" if "dated" in FEATURES else "out"
logger = CSVLogger(root)
log_folder = logger.log_dir if "reads-folder" in FEATURES else f"{root}/lightning_logs/version_0"
# The score falls, so the first epoch stays the best.
best = ModelCheckpoint(f"{root}/models", "best", monitor="score", mode="max", save_last=True)
trainer = lightning.Trainer(max_epochs=4, logger=logger, callbacks=[best], **QUIET)
trainer.fit(Model(0.01), Rows())
parts.record_lightning("case", trainer)
with Path(log_folder, "metrics.csv").open() as file:
    rows = list(csv.reader(file))
models = {path.name: parts.best_weights(path) for path in Path(root, "models").iterdir()}
parts.record("files", trainer.lightning_module, rows=rows, models=models)
