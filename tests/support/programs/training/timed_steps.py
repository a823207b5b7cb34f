"""Runs the script that TIMED_SCRIPT names, and times the hook.

After each step, rank 0 prints `timing WALL CPU BACKGROUND`, as totals in seconds: the wall and CPU
time of the training thread inside the hook, and the CPU time of the hook's own threads.
"""

import contextlib
import os
import runpy
import socket
import sys
import time

import common
from esnode_hook import formats, step_counter
from esnode_hook.responder import Responder


class Timer:
    def __init__(self):
        self.depth = 0
        self.wall_seconds = 0.0
        self.cpu_seconds = 0.0
        self.threads = set()
        self.agent = None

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

    def time_method(self, method):
        timed = self.time_guard(contextlib.nullcontext)

        def timing(*arguments):
            with timed(None):
                method(*arguments)

        return timing

    def collect_threads(self, method):
        def collecting(*arguments, **keywords):
            before = set(os.listdir("/proc/self/task"))
            method(*arguments, **keywords)
            self.threads |= set(os.listdir("/proc/self/task")) - before

        return collecting

    def report(self, line):
        if line.startswith("step "):
            if self.agent is None:  # without a reader, the hook sends no step reports
                self.agent = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                self.agent.connect(formats.steps_address(os.getpid()))
            # The id of a thread's CPU clock, as in pthread_getcpuclockid(3) on Linux.
            clocks = [~int(thread) << 3 | 6 for thread in self.threads]
            background_seconds = sum(map(time.clock_gettime, clocks))
            report(f"timing {self.wall_seconds} {self.cpu_seconds} {background_seconds}")


timer = Timer()
Responder.guard = timer.time_guard(Responder.guard)  # every entry into the hook passes through it
Responder.__init__ = timer.collect_threads(Responder.__init__)
Responder.start = timer.collect_threads(Responder.start)
counter = step_counter._StepCounter
counter.before_step = timer.time_method(counter.before_step)
counter.after_step = timer.time_method(counter.after_step)
step_counter.StepSocket.__init__ = timer.collect_threads(step_counter.StepSocket.__init__)
report = common.report
common.report = timer.report
sys.argv[0] = os.environ["TIMED_SCRIPT"]
runpy.run_path(sys.argv[0], run_name="__main__")
