"""Runs the script that TIMED_SCRIPT names, and times the hook.

After each step, rank 0 prints `timing WALL CPU BACKGROUND`, as totals in seconds: the wall and CPU
time of the training thread inside the hook, and the CPU time of the hook's own threads.
"""

import contextlib
import os
import runpy
import sys
import time

import common
from esnode_hook.responder import Responder


class Timer:
    def __init__(self):
        self.depth = 0
        self.wall_seconds = 0.0
        self.cpu_seconds = 0.0
        self.threads = set()

    def time_guard(self, guard):
        @contextlib.contextmanager
        def timed(responder):
            self.depth += 1
            cpu_began = time.thread_time()
            wall_began = time.perf_counter()
            with guard(responder):
                yield
            self.depth -= 1
            if self.depth == 0:
                self.wall_seconds += time.perf_counter() - wall_began
                self.cpu_seconds += time.thread_time() - cpu_began

        return timed

    def collect_threads(self, method):
        def collecting(*arguments, **keywords):
            before = set(os.listdir("/proc/self/task"))
            method(*arguments, **keywords)
            self.threads |= set(os.listdir("/proc/self/task")) - before

        return collecting

    def report(self, line):
        if line.startswith("step "):
            # The id of a thread's CPU clock, as in pthread_getcpuclockid(3) on Linux.
            clocks = [~int(thread) << 3 | 6 for thread in self.threads]
            background_seconds = sum(map(time.clock_gettime, clocks))
            report(f"timing {self.wall_seconds} {self.cpu_seconds} {background_seconds}")


timer = Timer()
Responder.guard = timer.time_guard(Responder.guard)  # every entry into the hook passes through it
Responder.__init__ = timer.collect_threads(Responder.__init__)
Responder.start = timer.collect_threads(Responder.start)
report = common.report
common.report = timer.report
sys.argv[0] = os.environ["TIMED_SCRIPT"]
runpy.run_path(sys.argv[0], run_name="__main__")
