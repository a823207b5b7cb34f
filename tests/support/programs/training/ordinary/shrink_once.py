"""A Trainer script that halves all weights once, through PyTorch's utility functions."""

from typing import Any

import tiny
import torch
import transformers


class Shrink(transformers.TrainerCallback):
    def __init__(self) -> None:
        self.done = False

    def on_step_end(self, args: Any, state: Any, control: Any, model: Any, **_: Any) -> None:
        if state.global_step >= 2 and not self.done:
            vector = torch.nn.utils.parameters_to_vector(model.parameters())
            torch.nn.utils.vector_to_parameters(vector * 0.5, model.parameters())
            self.done = True


tiny.train(tiny.Net(), Shrink())
