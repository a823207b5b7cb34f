"""Runs two trainings side by side, as `python train.py 0 & python train.py 1 & wait` does."""

import os
import sys

import generated_parts as parts
import trainer_parts

number = 0
while number < 2 and os.fork():
    number += 1
if number == 2:
    os.wait()
    os.wait()
    sys.exit()

sys.argv.append(f"--output=out/{number}")
trainer = trainer_parts.make_trainer(parts.common.argument_parser().parse_args(), seed=number)
report = parts.common.report
parts.common.report = lambda line: report(f"{line} of {number}")
parts.record_trainer(number, trainer, trainer.train())
