"""A slow `fsync` for a real process, through a preloaded library."""

import shutil
import subprocess
from pathlib import Path

import pytest


class SlowDisk:
    """Start a process with `environment`, and its disk is fast until `delay` is called."""

    def __init__(self, folder):
        compiler = shutil.which("cc") or shutil.which("gcc")
        if compiler is None:
            pytest.skip("no C compiler for the slow disk: apt-get install gcc libc6-dev")
        library, self._path = folder / "slow-disk.so", folder / "fsync-seconds"
        source = Path(__file__).with_suffix(".c")
        subprocess.run([compiler, "-shared", "-fPIC", "-o", library, source], check=True)
        self.environment = {"LD_PRELOAD": str(library), "SLOW_DISK_DELAY": str(self._path)}

    def delay(self, seconds):
        """Delay every later sync by this long."""
        self._path.write_text(str(seconds))
