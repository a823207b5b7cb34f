"""Trains with a large tensor of the kind that the argument names, and prints its peak memory."""

import resource
import sys

import torch
import transformers

TENSORS = {
    "windows": lambda: torch.randn(500_000).unfold(0, 512, 1),
    "permuted": lambda: torch.ones(20_000, 32, 32, 3).permute(0, 3, 1, 2),
    "bank": lambda: torch.ones(20_000, 2048),
}


class Rows(torch.utils.data.Dataset):
    def __init__(self):
        self.rows = TENSORS[sys.argv[1]]()

    def __len__(self):
        return 64

    def __getitem__(self, index):
        if sys.argv[1] == "bank":
            self.rows[index] += 1
        return {"x": self.rows[index].flatten()[:3]}


class Net(torch.nn.Linear):
    def forward(self, x):
        return {"loss": super().forward(x).square().mean()}


arguments = transformers.TrainingArguments(
    "out", max_steps=4, save_steps=2, use_cpu=True, report_to=[], disable_tqdm=True
)
transformers.Trainer(Net(3, 1), arguments, train_dataset=Rows()).train()
print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
