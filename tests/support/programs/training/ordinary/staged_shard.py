"""A Trainer script that writes a data shard to a temporary folder whenever the shard changes."""

import tempfile
from typing import Any

import tiny
import torch
import transformers

scratch = tempfile.TemporaryDirectory()


class Stage(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.shard = -1

    def on_step_begin(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        shard = state.global_step // 6
        if shard != self.shard:
            torch.save(1.0 + shard, f"{scratch.name}/shard.pt")
            self.shard = shard
        model.scale = torch.load(f"{scratch.name}/shard.pt")


tiny.train(tiny.Net(), Stage())
