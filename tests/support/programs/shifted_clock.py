"""A prefix for an esnode command line, which starts the wall clock at a given time.

python -m tests.support.programs.shifted_clock UNIX_SECONDS python -m esnode agent ...
"""

# ruff: noqa: TID251  # this replaces the clock that esnode.base.clock reads

import runpy
import sys
import time

if __name__ == "__main__":
    real_time = time.time
    offset_seconds = float(sys.argv[1]) - real_time()
    time.time = lambda: real_time() + offset_seconds
    del sys.argv[: sys.argv.index("esnode")]
    runpy.run_module("esnode", run_name="__main__")
