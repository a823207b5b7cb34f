"""The hardware tier, which changes nothing on a GPU. See README.md in this folder."""

import os

GPU_PYTHON_VARIABLE = "HARDWARE_TIER_PYTHON"
"""`python -m tests.e2e.hardware` sets this to the Python of the jobs on the real GPU."""


def gpu_python() -> str | None:
    """Return None if the checks are to run on the stand-in."""
    return os.environ.get(GPU_PYTHON_VARIABLE)
