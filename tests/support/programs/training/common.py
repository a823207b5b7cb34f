"""Arguments, data and output that the training programs share. None of them knows esnode.

Rank 0 prints `step N` after each optimizer step, and `weights HASH` after the last. If the folder
that PAUSE_FOLDER names has a file named like a printed line, the program waits for its removal.
"""

import argparse
import hashlib
import os
import sys
import time

import torch

VOCABULARY = 32
TOKENS = 8


def argument_parser():
    parser = argparse.ArgumentParser()
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--step-seconds", type=float, default=0.05)
    parser.add_argument("--save-seconds", type=float, default=0.0, help="added to each save")
    parser.add_argument("--workers", type=int, default=2, help="DataLoader workers")
    parser.add_argument("--rows", type=int, default=48, help="of the training data")
    parser.add_argument("--output", default="out")
    parser.add_argument(
        "--fast-file", help="steps take no delay once this file exists", default=os.devnull + "/no"
    )
    return parser


def step_delay_seconds(options):
    return 0.0 if os.path.exists(options.fast_file) else options.step_seconds


class Tokens(torch.utils.data.Dataset):
    def __init__(self, rows=48):
        generator = torch.Generator().manual_seed(1)
        self.rows = torch.randint(VOCABULARY, (rows, TOKENS), generator=generator)

    def __len__(self):
        return len(self.rows)

    def __getitem__(self, index):
        return {"input_ids": self.rows[index], "labels": self.rows[index]}


def tiny_network():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Embedding(VOCABULARY, 8), torch.nn.Linear(8, VOCABULARY))


def loss_of(network, batch):
    logits = network(batch["input_ids"])
    return torch.nn.functional.cross_entropy(logits.flatten(0, 1), batch["labels"].flatten())


def report(line):
    if int(os.environ.get("RANK", os.environ.get("LOCAL_RANK", "0"))) == 0:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()
        while os.path.exists(os.path.join(os.environ.get("PAUSE_FOLDER", os.devnull), line)):
            time.sleep(0.01)


def report_weights(model, label="weights"):
    digest = hashlib.sha256()
    for parameter in model.parameters():
        digest.update(repr(parameter.detach().flatten().tolist()).encode())
    report(f"{label} {digest.hexdigest()[:16]}")
