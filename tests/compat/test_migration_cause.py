"""A program that uses the enum `MigrationCause` prints the same as it did with earlier releases."""

import subprocess
import sys

from tests.architecture.source_files import ROOT

PROGRAM = """
from cluster.rack.migration.decide import Cause, Condition, Mover, decide

print([(cause.name, cause.value, cause.word, cause + 0, str(cause)) for cause in Cause])
print(Cause(3) is Cause["HOT"], Cause.HOT == 3, Cause.SHORT > Cause.DRAIN)
condition = Condition(failing={"g0": "ECC"}, hot={"g1": "95 C"}, steady_seconds=60)
jobs = [Mover(job="a", gpus=("g0",)), Mover(job="b", gpus=("g1",))]
(started,), (blocked,) = decide(condition, jobs, (), 0, 0.0)
print(started.cause is Cause.FAILING, blocked.cause is Cause.HOT)
"""


def test_program_prints_the_same_as_with_the_release(each_release):
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert result.stdout.splitlines() == each_release.python("-P", "-c", PROGRAM).splitlines()
    assert result.stdout.splitlines()[1:] == ["True True True", "True True"]
