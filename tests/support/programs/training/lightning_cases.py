"""An unseeded Lightning script. Its arguments name the features that it uses."""

import copy
import random
import sys
from pathlib import Path

import generated_parts as parts
import lightning
import torch
import torchmetrics
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from lightning_parts import QUIET, Regression, Rows

FEATURES = sys.argv[1:]


class Noisy(parts.Augmented):
    def __getitem__(self, index):
        return {**self.items[index], "x": self.items[index]["x"] + torch.randn(3)}


class Average(lightning.Callback):
    """A callback that keeps a moving average of the weights, without `state_dict()`."""

    average = 0.0

    def on_train_batch_end(self, trainer, model, *_):
        self.average = 0.9 * self.average + 0.1 * next(model.parameters()).sum().item()


class AverageModel(lightning.Callback):
    """A callback that keeps the average in a copy of the layers."""

    def on_fit_start(self, trainer, model):
        self.layers = copy.deepcopy(model.layers).requires_grad_(False)

    def on_train_batch_end(self, trainer, model, *_):
        self.layers[0].weight.lerp_(model.layers[0].weight.detach(), 0.1)


class Freeze(lightning.Callback):
    def on_train_batch_end(self, trainer, model, *_):
        if trainer.global_step == 1:
            model.layers[0].requires_grad_(False)
            model.layers[1].p = 0.5


class Schedule(lightning.Callback):
    """A callback that keeps its position in a generator, which cannot be copied."""

    def __init__(self):
        self.rates = (0.1 / step for step in range(1, 100))

    def on_train_batch_start(self, trainer, *_):
        trainer.optimizers[0].param_groups[0]["lr"] = next(self.rates)


class Measured(Regression):
    def __init__(self):
        super().__init__()
        self.mean = torchmetrics.MeanMetric()

    def training_step(self, batch, _):
        self.mean(loss := self.loss(batch))
        self.log("mean", self.mean, on_epoch=True, batch_size=parts.BATCH)
        return loss


class FromFile(Rows):
    def setup(self, stage):
        rows = parts.rows(int(Path("source").read_text()), 16)
        self.training_rows, self.validation_rows = rows[:12], rows[12:]


def data():
    validation = torch.utils.data.DataLoader(parts.rows(9, 4), parts.BATCH)
    options = {"num_workers": 2 * ("workers" in FEATURES), "shuffle": True}
    if "generator" in FEATURES:
        options["generator"] = torch.Generator().manual_seed(5)
    if "persistent" in FEATURES:
        options["persistent_workers"] = True
    rows = Noisy(parts.rows(1)) if "noise" in FEATURES else parts.rows(1)
    if "own-noise" in FEATURES:
        rows = parts.OwnNoise(rows)
    return torch.utils.data.DataLoader(rows, parts.BATCH, **options), validation


if __name__ == "__main__":
    random.seed(0)
    if "reseeded" in FEATURES:
        torch.seed()
    callbacks = [ModelCheckpoint(monitor="score")]
    callbacks += [Average()] * ("average" in FEATURES)
    callbacks += [AverageModel()] * ("average-model" in FEATURES)
    callbacks += [Freeze()] * ("freeze" in FEATURES)
    callbacks += [Schedule()] * ("iterator" in FEATURES)
    callbacks += [EarlyStopping("score", mode="max", patience=2)] * ("early-stop" in FEATURES)
    trainer = lightning.Trainer(
        max_epochs=5, default_root_dir="out", log_every_n_steps=1, callbacks=callbacks, **QUIET
    )
    model = Measured() if "torchmetrics" in FEATURES else Regression()
    if "compiled" in FEATURES:
        model.layers = torch.compile(model.layers, backend="eager")
    if "datamodule" in FEATURES or "file" in FEATURES:
        trainer.fit(model, FromFile() if "file" in FEATURES else Rows())
    else:
        trainer.fit(model, *data())
    parts.common.report("trained")
    parts.record_lightning("case", trainer)
    for callback in callbacks:
        if isinstance(callback, (Average, AverageModel)):
            layers = getattr(callback, "layers", model)
            parts.record("callback", layers, average=getattr(callback, "average", None))
