"""A cross-validation script whose folds are hard for esnode to tell apart.

Its loop has no index variable, and its data set holds only the location of its rows.
"""

import os
import sys
from pathlib import Path

import generated_parts as parts
import torch
import transformers

# The hook cannot see a path in the environment, as it cannot see into a database.
IS_PATH_HIDDEN = "hidden" in sys.argv
os.environ["FOLD_ROWS"] = "data/rows"
FOLDS = 3 if "three" in sys.argv else 2


class Files(torch.utils.data.Dataset):
    def __init__(self, root_dir, fold):
        self.root_dir = root_dir
        self.fold = fold
        # Like a database file and its keys, these are the same for every fold.
        self.catalog = __file__ if "catalog" in sys.argv else None
        self.keys = list(range(100)) if "keys" in sys.argv else None

    def __len__(self):
        return parts.ROWS

    def __getitem__(self, index):
        return torch.load(Path(self.root_dir or os.environ["FOLD_ROWS"], f"{index}.pt"))


def finished_count():
    return len(list(Path("results").glob("*")))


def train_fold(named_fold=None):
    fold = finished_count() if named_fold is None else named_fold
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
        train_dataset=Files("" if IS_PATH_HIDDEN else "data/rows", named_fold),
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


if "named" in sys.argv:
    for number in range(FOLDS):
        train_fold(number)
elif "single" in sys.argv:
    train_fold()
elif "relative" in sys.argv:
    for _ in range(FOLDS - finished_count()):
        train_fold()
else:
    while finished_count() < FOLDS:
        train_fold()
