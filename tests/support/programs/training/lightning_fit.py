"""An ordinary Lightning script: it neither handles signals nor resumes."""

import importlib
import json
import os
import time

import common
import torch

lightning = importlib.import_module(os.environ.get("LIGHTNING_PACKAGE", "lightning"))


class Model(lightning.LightningModule):
    def __init__(self, options):
        super().__init__()
        self.options = options
        self.network = common.tiny_network()

    def training_step(self, batch, _):
        time.sleep(common.step_delay_seconds(self.options))
        return common.loss_of(self.network, batch)

    def validation_step(self, batch, _):
        self.log("validation_loss", common.loss_of(self.network, batch), sync_dist=True)

    def optimizer_step(self, *arguments, **keywords):
        super().optimizer_step(*arguments, **keywords)
        common.report(f"step {self.global_step + 1}")

    def on_save_checkpoint(self, _):
        common.report("saving")
        time.sleep(self.options.save_seconds)

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=0.01)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]


def fit(options, model):
    ranks = int(os.environ.get("WORLD_SIZE", "1"))
    settings = {
        "accelerator": "cpu",
        "devices": ranks,
        "strategy": "ddp" if ranks > 1 else "auto",
        "max_steps": options.steps,
        "default_root_dir": options.output,
        "enable_progress_bar": False,
        "enable_model_summary": False,
        **options.settings,
    }
    training = torch.utils.data.DataLoader(
        common.Tokens(options.rows), 4, num_workers=options.workers, **options.loader
    )
    validation = torch.utils.data.DataLoader(common.Tokens(8), 4)
    lightning.Trainer(**settings).fit(model, training, validation)


def parse_options():
    parser = common.argument_parser()
    parser.add_argument("--settings", type=json.loads, default={}, help="of Trainer, as JSON")
    parser.add_argument("--loader", type=json.loads, default={}, help="of DataLoader, as JSON")
    parser.add_argument("--fits", type=int, default=1, help="calls of fit() on the same model")
    return parser.parse_args()


if __name__ == "__main__":
    options = parse_options()
    model = Model(options)
    fit(options, model)
    common.report_weights(model)
    for _ in range(options.fits - 1):
        fit(options, model)
        common.report_weights(model)
