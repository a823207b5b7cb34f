"""Imitates the training step of DeepSpeed's engine with ZeRO.

That step calls the same optimizer once for each group of parameters.
"""


class DeepSpeedEngine:
    def __init__(self, optimizer, groups_count):
        self.optimizer = optimizer
        self.groups_count = groups_count

    def step(self):
        self._take_model_step(None)

    def _take_model_step(self, lr_kwargs):
        for _ in range(self.groups_count):
            self.optimizer.step()
