"""A pytest plugin that collects the tests once, and runs them against each mutant in a fork."""

import gc
import multiprocessing
import os
import resource
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.mutants import Mutant, install, install_probes

TEST_BUDGET_S = 8.0
"""The most CPU time of tests that is spent on one mutant, as measured without the mutant."""
TIMEOUT_S = 30
"""The CPU time after which a mutant counts as caught, because it has made a test loop."""
BLOCKED_TIMEOUT_S = 120
"""The wall time after which a mutant counts as caught, because it has made a test hang."""
MAX_MEMORY_BYTES = 4 << 30


@dataclass
class MutationRun:
    """Replaces pytest's test loop. `mutants` is keyed by the number in the sample."""

    mutants: dict[int, Mutant]
    survivors: list[int] = field(default_factory=list)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some tests could not be collected")
        gc.unfreeze()  # `install` finds functions through the collector
        tests = session.items
        coverage = _in_fork(_measure_coverage, tests, list(self.mutants.values()))
        if coverage is None:
            raise session.Interrupted("the run without mutants crashed")
        for (number, mutant), durations in zip(self.mutants.items(), coverage, strict=True):
            selected = [tests[index] for index in _fastest_within_budget(durations)]
            if selected and not _in_fork(_survives, mutant, selected):
                verdict = "caught"
            else:
                self.survivors.append(number)
                verdict = f"SURVIVED {len(selected)} of {len(durations)} tests"
            print(f"{number:3} {verdict}: {mutant}", flush=True)
        return True


def _measure_coverage(tests: list[pytest.Item], mutants: list[Mutant]) -> list[dict[int, float]]:
    """For each mutant, the CPU time of each passing test that reaches it, by the test's index."""
    reached = install_probes(mutants)
    gc.freeze()
    coverage: list[dict[int, float]] = [{} for _ in mutants]
    for index in range(len(tests)):
        reached.clear()
        started = time.process_time()
        if not _passes(tests, index):
            print(f"Ignored, because it fails without a mutant: {tests[index].nodeid}", flush=True)
            continue
        for mutant_index in reached:
            coverage[mutant_index][index] = time.process_time() - started
    return coverage


def _fastest_within_budget(durations: dict[int, float]) -> list[int]:
    selected = []
    total_s = 0.0
    for index in sorted(durations, key=durations.__getitem__):
        if total_s > TEST_BUDGET_S:
            break
        selected.append(index)
        total_s += durations[index]
    return selected


def _survives(mutant: Mutant, tests: list[pytest.Item]) -> bool:
    resource.setrlimit(resource.RLIMIT_CPU, (TIMEOUT_S, TIMEOUT_S))
    resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    signal.alarm(BLOCKED_TIMEOUT_S)
    install(mutant)
    gc.freeze()
    return all(_passes(tests, index) for index in range(len(tests)))


def _passes(tests: list[pytest.Item], index: int) -> bool:
    following = tests[index + 1] if index + 1 < len(tests) else None
    reports = runtestprotocol(tests[index], log=False, nextitem=following)
    return not any(report.failed for report in reports)


def _in_fork(function: Callable, *arguments):
    """The function's result, or None if the child was killed."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    pid = os.fork()
    if pid == 0:
        try:
            sender.send(function(*arguments))
        finally:
            os._exit(0)
    sender.close()
    try:
        with receiver:
            return receiver.recv()
    except EOFError:
        return None
    finally:
        os.waitpid(pid, 0)
