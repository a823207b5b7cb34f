"""The module and the data of the Lightning programs that record their results."""

import generated_parts as parts
import lightning
import torch

QUIET = {"accelerator": "cpu", "enable_progress_bar": False, "enable_model_summary": False}


class Regression(lightning.LightningModule):
    def __init__(self, rate: float = 0.3):
        super().__init__()
        self.save_hyperparameters()
        self.layers = parts.network(4)

    def loss(self, batch):
        return (self.layers(batch["x"]) - batch["labels"]).square().mean()

    def training_step(self, batch, _):
        return self.loss(batch)

    def validation_step(self, batch, _):
        self.log("score", self.loss(batch), batch_size=parts.BATCH)

    def optimizer_step(self, *arguments, **keywords):
        super().optimizer_step(*arguments, **keywords)
        parts.tick()

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=self.hparams.rate)


class Rows(lightning.LightningDataModule):
    def setup(self, stage):
        self.training_rows, self.validation_rows = torch.utils.data.random_split(
            parts.rows(1, 16), [12, 4]
        )

    def train_dataloader(self):
        return torch.utils.data.DataLoader(self.training_rows, parts.BATCH, shuffle=True)

    def val_dataloader(self):
        return torch.utils.data.DataLoader(self.validation_rows, parts.BATCH)
