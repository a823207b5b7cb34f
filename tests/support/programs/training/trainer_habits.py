"""A seeded Trainer script that uses coding patterns from real programs, selected by
its arguments.
"""

import datetime
import json
import os
import queue
import random
import sys
import time
from pathlib import Path

import generated_parts as parts
import torch
import transformers

FEATURES = sys.argv[1:]
OUTPUT = "out"
if "dated" in FEATURES:
    OUTPUT = f"out/v{len(list(Path('out').glob('v*')))}-{time.strftime('%Y%m%d-%H%M%S')}"
    os.makedirs(OUTPUT)
for prefix in {"v", "fold"}.intersection(FEATURES):  # a folder that counts up, without a date
    OUTPUT = f"out/{prefix}{len(list(Path('out').glob(f'{prefix}*')))}/weights"
    os.makedirs(OUTPUT)


class Regression(torch.nn.Module):
    _keys_to_ignore_on_save = None  # Trainer reads this if a checkpoint lacks a weight

    def __init__(self):
        super().__init__()
        self.layers = parts.network(4)
        self.scale = torch.nn.Parameter(torch.ones(1))

    def forward(self, x, labels):
        # The scale learns so slowly that bfloat16 rounds it back to its initial value.
        return {"loss": (self.layers(x) * self.scale - labels).square().mean()}


class Rows(torch.utils.data.Dataset):
    def __init__(self):
        self.items = parts.rows(1)
        words = [f"word{number}" for number in range(20_000)]
        pairs = list(zip(words, range(len(words)), strict=True))
        if "unordered" in FEATURES:  # as a fast tokenizer returns them
            random.SystemRandom().shuffle(pairs)
        self.vocabulary = dict(pairs)
        self.words = {number: word for word, number in pairs}
        if "tokenizer" in FEATURES:
            self.tokenizer = transformers.ByT5Tokenizer(extra_ids=0)  # written in Python
            self.tokenizer.cache = {}  # as in the tokenizers of GPT-2 and Whisper
        if "pandas" in FEATURES:
            import pandas

            self.days = pandas.date_range("2020-01-01", periods=12)
            self.frequency = self.days.freq

    def __len__(self):
        return len(self.items)

    def __getitem__(self, index):
        if "tokenizer" in FEATURES:
            self.tokenizer.cache[f"word{index}"] = f"word {index}"
        return self.items[index]


class Progress(transformers.TrainerCallback):
    def __init__(self):
        self.elapsed = ""
        self.lines = queue.Queue()

    def on_step_end(self, args, state, control, **_):
        self.elapsed = str(datetime.timedelta(seconds=os.getpid() + state.global_step))
        parts.tick()


class Trainer(transformers.Trainer):
    def _save_checkpoint(self, *arguments, **keywords):
        name = f"checkpoint-{self.state.global_step}"
        self.state.last_checkpoint = os.path.join(self.args.output_dir, name)
        if "lists-saves" in FEATURES:
            self.saved.append(self.state.last_checkpoint)
        super()._save_checkpoint(*arguments, **keywords)

    def _save(self, output_dir=None, state_dict=None):
        weights = self.model.state_dict()
        if "own-format" in FEATURES:
            os.makedirs(output_dir, exist_ok=True)
            torch.save(weights, f"{output_dir}/own.pt")
            return
        if "inner" in FEATURES:
            weights = self.model.layers.state_dict()
        if "partial" in FEATURES:
            del weights["layers.2.weight"]
        if "rounded" in FEATURES:
            weights = {name: weight.bfloat16() for name, weight in weights.items()}
        super()._save(output_dir, weights)

    if "empty-method" in FEATURES:

        def _load_from_checkpoint(self, *_):
            pass

    if "late" in FEATURES:

        def _load_optimizer_and_scheduler(self, checkpoint):
            super()._load_optimizer_and_scheduler(checkpoint)
            if "own-format" in FEATURES:
                self.model.load_state_dict(torch.load(f"{checkpoint}/own.pt"))


transformers.set_seed(0)
model = Regression()
if "inner" in FEATURES:  # only a pretrained model inside a wrapper is saved
    model.layers.save_pretrained = None
    model.scale.requires_grad_(False)
    del Regression._keys_to_ignore_on_save
groups = [{"params": model.layers.parameters()}, {"params": [model.scale], "lr": 1e-5}]
arguments = transformers.TrainingArguments(
    OUTPUT,
    max_steps=12,
    per_device_train_batch_size=parts.BATCH,
    save_steps=4,
    save_strategy="no" if "no-saves" in FEATURES else "steps",
    use_cpu=True,
    report_to=[],
    disable_tqdm=True,
)
trainer = Trainer(
    model,
    arguments,
    train_dataset=Rows(),
    callbacks=[Progress()],
    optimizers=(torch.optim.Adam(groups, lr=0.05), None),
)
trainer.saved = []
if "empty-function" in FEATURES:
    trainer._load_from_checkpoint = lambda *_: None
output = trainer.train()
parts.common.report("trained")
parts.record_trainer("case", trainer, output)
paths = {
    "noted": getattr(trainer.state, "last_checkpoint", None),
    "saved": trainer.saved,
    "listed": sorted(map(str, Path(OUTPUT).glob("checkpoint-*"))),
    "output": OUTPUT,
}
Path("paths.json").write_text(json.dumps(paths))
