"""A signal that arrives while the event loop shuts down causes no traceback."""

import subprocess
import sys

SIGNAL_AT_TRIOS_END = """
import signal, trio
from esnode.base.signals import run_with_graceful_shutdown

async def main():
    tell_interpreter = signal.set_wakeup_fd
    def tell_late(fd, **options):
        signal.raise_signal(signal.SIGHUP)
        return tell_interpreter(fd, **options)
    signal.set_wakeup_fd = tell_late

run_with_graceful_shutdown(main, is_stopping=lambda: True)
print("ended")
"""


def test_a_signal_while_trio_closes_leaves_no_traceback() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SIGNAL_AT_TRIOS_END], capture_output=True, text=True, check=False
    )

    assert (done.returncode, done.stdout, done.stderr) == (0, "ended\n", "")
