"""A model, data and trainers for the programs in this folder. An epoch has four steps."""

from typing import Any

import lightning
import torch
import transformers

transformers.set_seed(0)
ROWS = [{"x": torch.randn(4), "labels": torch.randn(1)} for _ in range(16)]


class Net(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.body, self.head = torch.nn.Linear(4, 8), torch.nn.Linear(8, 1)
        self.scale = 1.0

    def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
        return {"loss": (self.head(self.body(x).tanh() * self.scale) - labels).square().mean()}


class Module(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.net = Net()

    def training_step(self, batch: Any, _: int) -> Any:
        return self.net(**batch)["loss"]

    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), lr=0.1, momentum=0.9)


def train(model: Any, *callbacks: Any) -> None:
    arguments = transformers.TrainingArguments(
        "out",
        per_device_train_batch_size=4,
        learning_rate=0.05,
        save_strategy="no",
        report_to=[],
        use_cpu=True,
        disable_tqdm=True,
    )
    transformers.Trainer(model, arguments, train_dataset=ROWS, callbacks=list(callbacks)).train()


def fit(module: Any, *callbacks: Any, **options: Any) -> None:
    trainer = lightning.Trainer(
        max_epochs=3,
        default_root_dir="out",
        callbacks=list(callbacks),
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        **options,
    )
    trainer.fit(module, torch.utils.data.DataLoader(ROWS, 4))
