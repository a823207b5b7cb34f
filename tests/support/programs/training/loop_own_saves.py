"""Saves by itself and resumes only with an option, as nanoGPT does. It reports its steps."""

import sys
import time
from pathlib import Path

from esnode_hook import step_clock, step_socket

CHECKPOINT = Path("out/ckpt.pt")
CHECKPOINT.parent.mkdir(exist_ok=True)
Path("out/args.yaml").write_text("rate: 0.1")
print("started", *sys.argv[1:])
if "--init_from=resume" in sys.argv:
    print("loaded", CHECKPOINT.read_text())
clock = step_clock.StepClock()
step_socket.StepSocket(clock)
while True:
    clock.add(time.perf_counter())
    if Path("may-save").exists() and not CHECKPOINT.exists():
        CHECKPOINT.write_text("weights")
    time.sleep(0.05)
