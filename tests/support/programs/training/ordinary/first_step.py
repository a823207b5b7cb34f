"""A Lightning script whose warm-up counts from the step at which this process began training."""

import tiny


class Module(tiny.Module):
    def __init__(self) -> None:
        super().__init__()
        self.start = 0

    def on_train_start(self) -> None:
        self.start = self.global_step

    def on_train_batch_start(self, *_: object) -> None:
        self.net.scale = (1 + self.global_step - self.start) / 12


tiny.fit(Module())
