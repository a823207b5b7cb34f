"""A Lightning script that prunes a tenth of the remaining weights after each epoch."""

import tiny
from torch.nn.utils import prune


class Module(tiny.Module):
    def __init__(self) -> None:
        super().__init__()
        prune.identity(self.net.body, "weight")

    def on_train_epoch_end(self) -> None:
        prune.l1_unstructured(self.net.body, "weight", amount=0.1)


tiny.fit(Module())
