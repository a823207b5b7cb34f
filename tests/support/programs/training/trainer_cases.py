"""An unseeded Trainer script. Its arguments name the features that it uses."""

import os
import random
import secrets
import sys
import time

import generated_parts as parts
import torch
import transformers

FEATURES = sys.argv[1:]
OUTPUT = f"out/{secrets.token_hex()}" if "random-folder" in FEATURES else "out"


class Regression(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = parts.network(4)
        self.built_at = time.time()  # noqa: TID251 - a user's program

    def forward(self, x, labels):
        return {"loss": (self.layers(x) - labels).square().mean()}


class Progress(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        parts.tick()
        control.should_training_stop |= "own-stop" in FEATURES and state.global_step == 5


class Once(torch.utils.data.IterableDataset):
    """A streamed data set that cannot be read twice."""

    def __init__(self):
        self.rows = iter(parts.rows(1, 100))

    def __iter__(self):
        return self.rows


if "empty-folder" in FEATURES and os.path.isdir(OUTPUT) and os.listdir(OUTPUT):
    raise ValueError("The output directory exists and is not empty.")
if "reseeded" in FEATURES:
    torch.seed()
data = {"once": Once(), "noise": parts.Augmented(parts.rows(1))}.get(FEATURES[0], parts.rows(1))
if "own-noise" in FEATURES:
    data = parts.OwnNoise(data)
if "shuffled" in FEATURES:
    random.shuffle(data)
model = Regression()
arguments = transformers.TrainingArguments(
    OUTPUT,
    max_steps=15,
    per_device_train_batch_size=parts.BATCH,
    save_strategy="no",
    use_cpu=True,
    report_to=[],
    disable_tqdm=True,
)
trainer = transformers.Trainer(model, arguments, train_dataset=data, callbacks=[Progress()])
output = trainer.train()
parts.common.report("trained")
parts.record_trainer("case", trainer, output)
