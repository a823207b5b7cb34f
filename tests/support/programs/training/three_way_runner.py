"""Runs any script with one `train()` or `fit()` call: three_way_runner.py SCRIPT ARGUMENT...

The runner prints `step N` after each optimizer step, and records the final weights. If
FRAMEWORK_STOP is a step, the framework itself, without esnode, saves there and resumes at the next
start.
"""

import functools
import os
import runpy
import sys

import generated_parts as parts
import lightning
import pytorch_lightning
import transformers
from torch.optim.optimizer import register_optimizer_step_post_hook

STOP = int(os.environ.get("FRAMEWORK_STOP", 0))
LIGHTNING_FILE = os.path.abspath("framework.ckpt")


class StopTrainer(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_save |= state.global_step == STOP and state.epoch % 1 != 0

    def on_epoch_end(self, args, state, control, **_):
        control.should_save |= state.global_step == STOP

    def on_save(self, args, state, control, **_):
        if state.global_step == STOP:
            os._exit(143)


class StopLightning:
    def on_train_batch_end(self, trainer, *_):
        if not trainer.is_last_batch:
            self.on_train_epoch_end(trainer)

    def on_train_epoch_end(self, trainer, *_):
        if trainer.global_step >= STOP:
            trainer.save_checkpoint(LIGHTNING_FILE)
            os._exit(143)


def train(trainer, original, *arguments, **keywords):
    checkpoint = f"{trainer.args.output_dir}/checkpoint-{STOP}"
    if STOP and os.path.isdir(checkpoint):
        keywords["resume_from_checkpoint"] = checkpoint
    elif STOP:
        trainer.add_callback(StopTrainer())
    output = original(trainer, *arguments, **keywords)
    parts.record("model", trainer.model)
    return output


def fit(trainer, original, base, *arguments, **keywords):
    if os.path.exists(LIGHTNING_FILE):
        keywords["ckpt_path"] = LIGHTNING_FILE
    elif STOP:
        trainer.callbacks.append(type("Stop", (StopLightning, base), {})())
    original(trainer, *arguments, **keywords)
    parts.record("model", trainer.lightning_module)


transformers.Trainer.train = functools.partialmethod(train, transformers.Trainer.train)
for package in (lightning.pytorch, pytorch_lightning):
    saver = package.callbacks.Checkpoint  # Lightning calls these last
    package.Trainer.fit = functools.partialmethod(fit, package.Trainer.fit, saver)
register_optimizer_step_post_hook(lambda *_: parts.tick())
sys.argv = sys.argv[1:]
sys.path.insert(0, os.path.dirname(sys.argv[0]))
runpy.run_path(sys.argv[0], run_name="__main__")
