"""Runs seeds and model checks, and prints progress, for all three simulators."""

import argparse
import json
import multiprocessing
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict
from typing import NoReturn

from esnode.base.clock import monotonic_seconds
from simulations.model_checker import ModelCheckResult

OK = 0
VIOLATED = 1
USAGE = 2


class Parser(argparse.ArgumentParser):
    """An argument parser with one-line errors."""

    def error(self, message: str) -> NoReturn:
        """Print the error and exit."""
        self.exit(USAGE, f"simulations: {message}; see --help\n")


class Progress:
    """A progress line on stderr, for runs longer than a second."""

    def __init__(self, what: str, unit: str = "s simulated") -> None:
        self._what = what
        self._unit = unit
        self._began_seconds = monotonic_seconds()
        self._next_seconds = 1.0

    def show(self, virtual_seconds: float) -> None:
        """Report how far the run is, in `unit`."""
        elapsed = monotonic_seconds() - self._began_seconds
        if elapsed >= self._next_seconds:
            interval, end = (0.2, "\r") if sys.stderr.isatty() else (10.0, "\n")
            self._next_seconds = elapsed + interval
            sys.stderr.write(
                f"{self._what}: {virtual_seconds:.0f} {self._unit}, {elapsed:.0f} s{end}"
            )

    def clear(self) -> None:
        """Erase the line."""
        if sys.stderr.isatty():
            sys.stderr.write("\x1b[2K\r")


def emit(line: str) -> None:
    """Print a result without buffering."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def run_all[Input, Result](
    run: Callable[[Input], Result], inputs: Iterable[Input], jobs: int
) -> Iterator[Result]:
    """Yield the result of each run in order, using `jobs` processes."""
    if jobs == 1:
        yield from map(run, inputs)
    else:
        with multiprocessing.Pool(jobs) as pool:
            yield from pool.imap(run, inputs)


def describe_exception(error: Exception) -> str:
    """Describe an exception in simulated code, which counts as a violation."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} at {frame.filename.rpartition('/')[2]}:{frame.lineno}: {error}"


def explore_plans(
    explore: Callable[[str], ModelCheckResult],
    plans: Iterable[str],
    options: argparse.Namespace,
    schema: str,
) -> int:
    """Model-check `--plan`, or every plan, and return the exit code."""
    is_ok = True
    for plan in [options.plan] if options.plan else plans:
        started_at = monotonic_seconds()
        result = explore(plan)
        is_ok = is_ok and not result.violations_total
        if options.json:
            emit(json.dumps({"schema": schema, **asdict(result)}))
            continue
        coverage = "exhaustive" if result.is_complete else "state limit reached"
        emit(
            f"{plan}: {result.states_total} states ({coverage}), {result.events_total} events, "
            f"{result.violations_total} violations ({monotonic_seconds() - started_at:.0f} s)"
        )
        for violation, events in result.violations[:1]:
            steps = ", ".join(f"{name} {index}.{which}" for name, index, which in events)
            emit(f"  ! {violation}, after: {steps}")
    return OK if is_ok else VIOLATED
