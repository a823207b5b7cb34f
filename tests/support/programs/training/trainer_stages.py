"""A Trainer script that trains one model twice, and publishes it even after an error."""

import atexit

import common
import trainer_parts

if __name__ == "__main__":
    options = common.argument_parser().parse_args()
    model = trainer_parts.tiny_model()
    atexit.register(common.report, "published at exit")
    try:
        for _ in range(2):
            output = trainer_parts.make_trainer(options, model).train()
            common.report(f"returned at {output.global_step}")
            common.report_weights(model)
    finally:
        common.report("published")
