"""Models and data sets for the generated training scripts, and helpers that store their results."""

import hashlib
import json
import os
import random
from pathlib import Path

import common
import torch

ROWS = 12
BATCH = 4


def tick():
    """Print the next step number, counted across all training runs of this process.

    The counter is kept on the module `torch`, where esnode does not save or restore it.
    """
    torch.ticks = getattr(torch, "ticks", 0) + 1
    common.report(f"step {torch.ticks}")


def rows(seed, count=ROWS):
    values = torch.randn(count, 4, generator=torch.Generator().manual_seed(seed))
    return [{"x": row[:3], "labels": row[3:]} for row in values]


class Augmented(torch.utils.data.Dataset):
    def __init__(self, items):
        self.items = items

    def __len__(self):
        return len(self.items)

    def __getitem__(self, index):
        item = self.items[index]
        return {**item, "x": item["x"] + random.gauss(0, 0.1)}


class OwnNoise(Augmented):
    """A data set that draws noise from its own random number generator."""

    def __init__(self, items):
        super().__init__(items)
        self.generator = torch.Generator().manual_seed(1)

    def __getitem__(self, index):
        item = self.items[index]
        return {**item, "x": item["x"] + torch.randn(1, generator=self.generator)}


class Stream(torch.utils.data.IterableDataset):
    def __init__(self, items):
        self.items = items

    def __iter__(self):
        yield from self.items


def network(width):
    layers = torch.nn.Linear(3, width), torch.nn.Dropout(0.2), torch.nn.Linear(width, 1)
    return torch.nn.Sequential(*layers)


def weights_hash(tensors):
    values = [tensor.flatten().tolist() for _, tensor in sorted(tensors.items())]
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]


def best_weights(path):
    if not path:
        return None
    if os.path.isdir(path):
        from safetensors.torch import load_file

        return Path(path).name, weights_hash(load_file(f"{path}/model.safetensors"))
    return weights_hash(torch.load(path, weights_only=False)["state_dict"])


def is_done(name):
    return Path(f"results/{name}.json").exists()


def record(name, model, **results):
    Path("results").mkdir(exist_ok=True)
    results["weights"] = weights_hash(model.state_dict())
    Path(f"results/{name}.json").write_text(json.dumps(results))


def record_trainer(name, trainer, output):
    keys = ("step", "loss", "eval_loss", "train_loss")
    history = [[entry.get(key) for key in keys] for entry in trainer.state.log_history]
    record(
        name,
        trainer.model,
        steps=output.global_step,
        loss=round(output.training_loss, 5),
        history=json.loads(json.dumps(history), parse_float=lambda text: round(float(text), 5)),
        best=best_weights(trainer.state.best_model_checkpoint),
    )


def record_lightning(name, trainer):
    callback = trainer.checkpoint_callback
    record(
        name,
        trainer.lightning_module,
        steps=trainer.global_step,
        metrics={key: float(value) for key, value in trainer.callback_metrics.items()},
        best=best_weights(callback and callback.best_model_path),
    )
