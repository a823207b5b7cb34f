"""A Trainer script that numbers its labels by iterating over a set.

The numbering therefore depends on `PYTHONHASHSEED`.
"""

import os
from pathlib import Path

import generated_parts as parts
import torch
import transformers

AT_START = dict(
    entry.partition("=")[::2] for entry in Path("/proc/self/environ").read_text().split("\0")
)
Path("hash-seed").write_text(AT_START.get("PYTHONHASHSEED", "none"))
os.environ["PYTHONHASHSEED"] = "7"  # a common line, without an effect on this process
LABELS = list({f"label{number}" for number in range(parts.ROWS)})


class Regression(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers = parts.network(4)

    def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
        return {"loss": (self.layers(x) - labels).square().mean()}


class Progress(transformers.TrainerCallback):
    def on_step_end(self, *_: object, **__: object) -> None:
        parts.tick()


transformers.set_seed(0)
rows = [
    {"x": row["x"], "labels": torch.tensor([float(LABELS.index(f"label{number}"))])}
    for number, row in enumerate(parts.rows(1))
]
arguments = transformers.TrainingArguments(
    "out",
    max_steps=12,
    per_device_train_batch_size=parts.BATCH,
    save_strategy="no",
    use_cpu=True,
    report_to=[],
    disable_tqdm=True,
)
transformers.Trainer(Regression(), arguments, train_dataset=rows, callbacks=[Progress()]).train()
