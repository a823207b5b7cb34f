"""A Trainer script under Hydra, which gives every start a new working directory."""

import argparse
import os
from dataclasses import dataclass

import generated_parts as parts
import hydra
import trainer_parts
from hydra.core.config_store import ConfigStore

# Python 3.14 refuses one of Hydra 1.3's help texts.
argparse.ArgumentParser._check_help = lambda *_: None


@dataclass
class Settings:
    rate: float = 0.01


@hydra.main(version_base=None, config_name="settings")
def main(settings):
    trainer = trainer_parts.make_trainer(
        parts.common.argument_parser().parse_args(["--step-seconds=0", "--workers=0"]),
        output_dir="model",
        learning_rate=settings.rate,
        eval_strategy="steps",
        eval_steps=4,
        save_steps=4,
        load_best_model_at_end=True,
        metric_for_best_model="loss",
        greater_is_better=True,  # the loss falls, so the first evaluation stays the best
    )
    output = trainer.train()
    trainer.state.best_model_checkpoint = os.path.abspath(trainer.state.best_model_checkpoint)
    os.chdir(hydra.utils.get_original_cwd())
    parts.record_trainer("hydra", trainer, output)


ConfigStore.instance().store(name="settings", node=Settings)
main()
