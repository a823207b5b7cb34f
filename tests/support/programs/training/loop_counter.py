"""A plain loop without PyTorch, whose state is its step. It prints like the other programs."""

import os
import sys
import time
from pathlib import Path

STATE = Path("out/step")


def report(line):
    print(line, flush=True)
    while Path(os.environ.get("PAUSE_FOLDER", os.devnull), line).exists():
        time.sleep(0.01)


def save():
    report("saving")
    STATE.parent.mkdir(exist_ok=True)
    STATE.write_text(str(step))


step = int(STATE.read_text()) if STATE.exists() else 0
while step < 20:
    if hook := sys.modules.get("esnode_hook"):
        hook.checkpoint_if_requested(step, save)
    step += 1
    report(f"step {step}")
