"""A cross-validation whose loop has no index, and whose data set knows only where its rows are."""

import os
import sys
from pathlib import Path

import generated_parts as parts
import torch
import transformers

# The hook cannot see a path in the environment, as it cannot see into a database.
IS_PATH_HIDDEN = "hidden" in sys.argv
os.environ["FOLD_ROWS"] = "data/rows"


class Files(torch.utils.data.Dataset):
    def __init__(self):
        self.root_dir = "" if IS_PATH_HIDDEN else "data/rows"

    def __len__(self):
        return parts.ROWS

    def __getitem__(self, index):
        return torch.load(Path(self.root_dir or os.environ["FOLD_ROWS"], f"{index}.pt"))


def finished_count():
    return len(list(Path("results").glob("*")))


def train_next_fold():
    fold = finished_count()
    Path("data/rows").mkdir(parents=True, exist_ok=True)
    for index, row in enumerate(parts.rows(fold)):
        torch.save(row, f"data/rows/{index}.pt")
    parts.common.report(f"fold {fold}")
    transformers.set_seed(0)
    config = transformers.BertConfig(
        vocab_size=4, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
    )
    arguments = transformers.TrainingArguments(
        "out",
        max_steps=3,
        remove_unused_columns=False,
        save_strategy="no",
        use_cpu=True,
        report_to=[],
        disable_tqdm=True,
    )
    trainer = transformers.Trainer(
        transformers.BertForSequenceClassification(config),
        arguments,
        train_dataset=Files(),
        data_collator=collate,
        callbacks=[Progress()],
    )
    parts.record_trainer(fold, trainer, trainer.train())


def collate(rows):
    inputs = torch.stack([row["x"] for row in rows])
    return {"input_ids": (inputs > 0).long(), "labels": (inputs[:, 0] > 1).long()}


class Progress(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        parts.tick()


if "relative" in sys.argv:
    for _ in range(2 - finished_count()):
        train_next_fold()
else:
    while finished_count() < 2:
        train_next_fold()
