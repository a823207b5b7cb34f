"""Runs a scenario of a `*_life` module as a process of its own.

A scenario replaces the clock and other state of the whole process, so tests start it with
`run_life`. By hand: `python -m tests.simulation.row_life SCENARIO`.
"""

import json
import os
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NoReturn


def run_and_exit(
    play: Callable[..., object], *, prints_result: bool = False, parent: str | None = None
) -> NoReturn:
    """Call `play` with a temporary folder and the command line's arguments, then end the process.

    The exit status is 1 if `play` raises. With `prints_result`, its result is printed as JSON.
    The folder is created in `parent`, or else in the system's folder for temporary files.
    """
    status = 0
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        os.chdir(folder)
        Path("esnode.toml").touch()  # commands must not read this machine's configuration
        try:
            result = play(Path(folder), *sys.argv[1:])
            if prints_result:
                print(json.dumps(result), file=sys.__stdout__)
        except Exception:
            traceback.print_exc(file=sys.__stderr__)
            status = 1
    sys.__stdout__.flush()
    # A normal exit would finalize the simulated agents, which are still running.
    os._exit(status)


def named(scenarios: Iterable[Callable[..., object]], name: str) -> Callable[..., object]:
    """Return the scenario that has this name."""
    return {scenario.__name__: scenario for scenario in scenarios}[name]
