"""A plain loop that saves and exits with 143 on SIGUSR1, and resumes by itself."""

import signal
import sys

import common
import loop_parts

received = []
signal.signal(signal.SIGUSR1, lambda number, _: received.append(number))

if __name__ == "__main__":
    training = loop_parts.Training(common.argument_parser().parse_args())
    for batch in training.batches():
        training.train_on(batch)
        if training.on_any_rank(bool(received)):
            training.save()
            training.close()
            sys.exit(143)
    common.report_weights(training.network)
    training.close()
