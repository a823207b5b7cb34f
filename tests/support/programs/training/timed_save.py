"""Trains a model of DistilGPT2's size for two steps, and times how long esnode takes to save and
hash it.
"""

import time

import common
import trainer_parts
import transformers
from esnode_hook.training_call import TrainingCall


def timed(name):
    original = getattr(TrainingCall, name)

    def method(*arguments, **keywords):
        began = time.perf_counter()
        result = original(*arguments, **keywords)
        common.report(f"timing {name} {time.perf_counter() - began:.3f}")
        return result

    setattr(TrainingCall, name, method)


if __name__ == "__main__":
    timed("_save")
    timed("_write_state")
    model = transformers.GPT2LMHeadModel(transformers.GPT2Config(n_layer=6))
    options = common.argument_parser().parse_args()
    trainer_parts.make_trainer(options, model, max_steps=2, save_strategy="no").train()
