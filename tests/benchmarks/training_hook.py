"""`python -m tests.benchmarks.training_hook`: the time that the hook adds to a step of 50 ms.

Each program trains a tiny model on the CPU and sleeps 50 ms per step. The hook is timed directly,
because step times vary by more than its cost. The cost is the wall time of the training thread in
the hook, plus the CPU time of the hook's threads; other load on the machine raises it.
TRAINING_ENV names the environment that `.ci/training-env` built.
"""

import argparse
import contextlib
import itertools
import os
import re
import tempfile
from pathlib import Path

from tests.benchmarks.measuring import machine_line
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    LOOP_HOOK,
    PROGRAMS,
    TRAINER,
    TrainingEnvironment,
)

STEP_MILLISECONDS = 50
WARM_UP_STEPS = 4


def measure(job: HookedJob, script: Path, steps_count: int) -> list[float]:
    """Return the mean milliseconds that esnode's training hook adds to a step.

    They are its wall time and CPU time in the training thread, and the CPU time of its own threads.
    """
    job.variables["TIMED_SCRIPT"] = str(script)
    attempt = job.start(
        PROGRAMS / "timed_steps.py",
        f"--steps={steps_count}",
        f"--step-seconds={STEP_MILLISECONDS / 1000}",
        f"--rows={8 * steps_count}",  # one epoch, so that the script does not save
        "--workers=0",
    ).finish()
    assert "stands aside" not in attempt.output, attempt.output
    rows = re.findall(r"(?m)^timing (\S+) (\S+) (\S+)$", attempt.output)[WARM_UP_STEPS:]
    return [
        1000 * (float(last) - float(first)) / (len(rows) - 1)
        for first, last in zip(rows[0], rows[-1], strict=True)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.training_hook")
    parser.add_argument("--steps", type=int, default=400)
    options = parser.parse_args()
    if "TRAINING_ENV" not in os.environ:
        parser.error("Run `.ci/training-env DIR`, and set TRAINING_ENV=DIR.")
    training = TrainingEnvironment(Path(os.environ["TRAINING_ENV"]).absolute())
    print(machine_line())
    with contextlib.ExitStack() as stack:

        def scratch() -> Path:
            return Path(stack.enter_context(tempfile.TemporaryDirectory()))

        server = stack.enter_context(contextlib.closing(ForkServer(training, scratch())))
        for ranks_count, script in itertools.product((1, 2), (TRAINER, LIGHTNING, LOOP_HOOK)):
            job = stack.enter_context(contextlib.closing(HookedJob(server, scratch())))
            job.ranks_count = ranks_count
            wall, cpu, background = measure(job, script, options.steps)
            print(
                f"{script.stem:14} {ranks_count} rank(s): {wall:.2f} ms in the hook "
                f"({cpu:.2f} ms CPU) + {background:.2f} ms in its threads "
                f"= {(wall + background) / STEP_MILLISECONDS:.2%}",
                flush=True,
            )
        job = stack.enter_context(contextlib.closing(HookedJob(server, scratch())))
        output = job.start(PROGRAMS / "timed_save.py", "--workers=0").finish().output
        seconds = dict(re.findall(r"(?m)^timing (\S+) (\S+)$", output))
        print(f"save: {seconds['_save']} s, of which {seconds['_write_state']} s for the digest")
    print(machine_line())


if __name__ == "__main__":
    main()
