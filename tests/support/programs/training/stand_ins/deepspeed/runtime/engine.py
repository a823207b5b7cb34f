"""The step of DeepSpeed's engine under ZeRO, which calls one optimizer once per parameter group."""


class DeepSpeedEngine:
    def __init__(self, optimizer, groups_count):
        self.optimizer = optimizer
        self.groups_count = groups_count

    def step(self):
        self._take_model_step(None)

    def _take_model_step(self, lr_kwargs):
        for _ in range(self.groups_count):
            self.optimizer.step()
