"""Checks esnode on an idle NVIDIA GPU, without changing the GPU's limit, clocks or modes."""

import argparse
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

import pytest

import esnode
from tests.e2e.hardware import GPU_PYTHON_VARIABLE
from tests.support.harness.gpu_machines.machine import GpuMachine, Unusable

FOLDER = Path(__file__).parent
FILES = ("test_nvml_gpu.py", "test_readings.py", "test_cost.py", "test_jobs.py", "test_hook.py")
LIMIT_SECONDS = 465
"""The checks are interrupted after this time, which leaves 15 s of eight minutes to clean up."""

_ENDING_SIGNALS = (signal.SIGALRM, signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_VERSIONS = """
import importlib.metadata, json, platform
names = {"torch", "jax", "transformers", "accelerate", "lightning"}
found = {one.name: one.version for one in importlib.metadata.distributions() if one.name in names}
print(json.dumps({"python": platform.python_version(), **found}))
"""


class Report:
    """A pytest plugin that collects each check's result and figures."""

    def __init__(self):
        self.checks = {}

    def pytest_collection_finish(self, session):
        self.checks = {item.nodeid: {"result": "not finished"} for item in session.items}

    def pytest_runtest_logreport(self, report):
        check = self.checks[report.nodeid]
        check.update(report.user_properties)
        check["seconds"] = round(check.get("seconds", 0) + report.duration, 1)
        if not report.passed:
            check["result"] = report.outcome
            check["details"] = check.get("details", "") + report.longreprtext
        elif report.when == "call":
            check["result"] = "passed"

    def print_figures(self):
        for name, check in self.checks.items():
            figures = [
                f"{key} {value:.4g}"
                for key, value in check.items()
                if isinstance(value, int | float) and key != "seconds"
            ]
            if figures:
                print(f"{name.partition('::')[2]}\n    {', '.join(figures)}")


def parse_options():
    parser = argparse.ArgumentParser(prog="hardware tier", description=__doc__)
    parser.add_argument(
        "--python", default="python3", help="a Python with PyTorch, for the jobs (default: python3)"
    )
    parser.add_argument(
        "--report",
        type=Path,
        default=Path("hardware-report.json"),
        metavar="FILE",
        help="default: %(default)s",
    )
    parser.add_argument("--only", metavar="WORDS", help="select checks, as `pytest -k` does")
    parser.add_argument(
        "--stand-in", action="store_true", help="use a stand-in driver and the CPU; no time limit"
    )
    return parser.parse_args()


def describe_machine(options, folder):
    """Return the first part of the report.

    Raises:
        Unusable: the checks cannot run here.
    """
    python = os.path.abspath(shutil.which(options.python) or options.python)
    try:
        versions = json.loads(subprocess.check_output([python, "-c", _VERSIONS], cwd=folder))
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it does not work as a Python"
        raise Unusable(
            f"Cannot run {options.python}: {reason}. Name a Python with PyTorch with --python."
        ) from None
    if "torch" not in versions:
        raise Unusable(f"{python} has no PyTorch. Name a Python that has it with --python.")
    described = {"esnode": esnode.__version__, "system": platform.platform(), "jobs": versions}
    if options.stand_in:
        os.environ["TORCH_PYTHON"] = python
        os.environ.pop(GPU_PYTHON_VARIABLE, None)
        return described | {"gpu": "a stand-in"}
    if shutil.which("nvidia-smi") is None:
        raise Unusable("There is no nvidia-smi. Run this on a GPU machine, or add --stand-in.")
    os.environ[GPU_PYTHON_VARIABLE] = python
    return described | {"gpu": GpuMachine(folder, python).gpu().findtext("product_name")}


def interrupt(*_):
    """Make pytest end its fixtures, and so every process. Later signals must not cut that short."""
    for number in _ENDING_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def run_checks(options, folder, report):
    """Return pytest's exit code."""
    for number in _ENDING_SIGNALS:
        signal.signal(number, interrupt)
    signal.alarm(0 if options.stand_in else LIMIT_SECONDS)
    files = ["test_guard.py", *FILES[1:]] if options.stand_in else FILES
    arguments = ["-v", "--tb=short", f"--basetemp={folder}/t", "-p", "no:cacheprovider"]
    arguments += ["-o", "faulthandler_timeout=0", "-k", options.only or ""]
    try:
        return pytest.main([*arguments, *(str(FOLDER / name) for name in files)], [report])
    except Exception:  # a fixture's last check has failed after an interrupt
        traceback.print_exc()
        return pytest.ExitCode.TESTS_FAILED
    finally:
        signal.alarm(0)


def main():
    options = parse_options()
    began = time.perf_counter()
    report = Report()
    # The path of a socket is limited, so TMPDIR may be too long.
    with tempfile.TemporaryDirectory(prefix="esnode-gpu-", dir="/tmp") as folder:
        try:
            if not os.access(options.report.parent, os.W_OK) or options.report.is_dir():
                raise Unusable(f"Cannot write {options.report}. Choose a file with --report.")
            machine = describe_machine(options, Path(folder))
            code = run_checks(options, folder, report)
            if code in (pytest.ExitCode.USAGE_ERROR, pytest.ExitCode.NO_TESTS_COLLECTED):
                raise Unusable(
                    f"--only {options.only!r} selects no check. Name a file, such as test_jobs."
                )
        except Unusable as error:
            print(error, file=sys.stderr)
            return 2
        document = {
            "schema": "esnode.hardware_report/1",
            **machine,
            "seconds": round(time.perf_counter() - began),
            "checks": report.checks,
        }
        options.report.write_text(json.dumps(document, indent=1) + "\n")
    report.print_figures()
    print(f"The report is {options.report}.")
    return int(code != pytest.ExitCode.OK)


if __name__ == "__main__":
    sys.exit(main())
