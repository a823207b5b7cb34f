"""A Lightning script for Hydra's `--multirun`."""

import argparse

import generated_parts as parts
import hydra
import lightning
import torch
from lightning_parts import QUIET, Regression

# Python 3.14 refuses one of Hydra 1.3's help texts.
argparse.ArgumentParser._check_help = lambda *_: None


@hydra.main(version_base=None)
def main(config):
    lightning.seed_everything(config.seed)
    folder = hydra.core.hydra_config.HydraConfig.get().runtime.output_dir
    trainer = lightning.Trainer(max_epochs=2, default_root_dir=folder, **QUIET)
    trainer.fit(Regression(), torch.utils.data.DataLoader(parts.rows(1), parts.BATCH, shuffle=True))
    parts.record_lightning(f"seed{config.seed}", trainer)


main()
