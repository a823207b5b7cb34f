"""Reports ten training steps a second over the training hook's socket, without loading PyTorch."""

import time

from esnode_hook import step_clock, step_socket, step_targets

STEPS = 6000

clock = step_clock.StepClock()
step_targets._calls.append(lambda: (clock.totals.steps, STEPS))
step_socket.StepSocket(clock)
for _ in range(STEPS):
    clock.add(time.perf_counter())
    time.sleep(0.1)
