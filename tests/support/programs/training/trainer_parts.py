"""The model, arguments and callback of the Hugging Face Trainer programs."""

import time

import common
import transformers


class Progress(transformers.TrainerCallback):
    def __init__(self, options):
        self.options = options

    def on_step_begin(self, args, state, control, **_):
        time.sleep(common.step_delay_seconds(self.options))

    def on_step_end(self, args, state, control, **_):
        common.report(f"step {state.global_step}")


class Trainer(transformers.Trainer):
    """A Trainer that takes longer to save, like that of a large model."""

    save_seconds = 0.0

    def save_model(self, *arguments, **keywords):
        super().save_model(*arguments, **keywords)
        common.report("saving")
        time.sleep(self.save_seconds)


def tiny_model():
    """A GPT-2 with dropout, so equal weights also prove a restored random number generator."""
    transformers.set_seed(0)
    config = transformers.GPT2Config(
        vocab_size=common.VOCABULARY,
        n_positions=common.TOKENS,
        n_embd=8,
        n_layer=1,
        n_head=1,
        bos_token_id=0,
        eos_token_id=0,
    )
    return transformers.GPT2LMHeadModel(config)


def settings(options, **changes):
    return {
        "output_dir": options.output,
        "max_steps": options.steps,
        "per_device_train_batch_size": 4,
        "learning_rate": 0.01,
        "dataloader_num_workers": options.workers,
        "use_cpu": True,
        "report_to": [],
        "disable_tqdm": True,
        **changes,
    }


def make_trainer(options, model=None, **changes):
    trainer = Trainer(
        model=model or tiny_model(),
        args=transformers.TrainingArguments(**settings(options, **changes)),
        train_dataset=common.Tokens(options.rows),
        eval_dataset=common.Tokens(8),
        callbacks=[Progress(options)],
    )
    trainer.save_seconds = options.save_seconds
    return trainer
