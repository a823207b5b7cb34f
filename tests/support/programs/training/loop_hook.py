"""A plain loop that polls the hook for save requests and resumes itself, without signals."""

import sys

import common
import loop_parts

if __name__ == "__main__":
    training = loop_parts.Training(common.argument_parser().parse_args())
    for batch in training.batches():
        if hook := sys.modules.get("esnode_hook"):
            hook.checkpoint_if_requested(training.step, training.save)
        training.train_on(batch)
    common.report_weights(training.network)
    training.close()
