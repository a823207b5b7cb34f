"""Imports the command line once, and forks for each command: see `harness.forked_commands`.

Reads one JSON request per line, and prints the command's exit code.
"""

import gc
import importlib
import json
import os
import pkgutil
import signal
import sys

from esnode.cli import main
from esnode.runtime.optional_imports import block_optional_imports


def preload() -> None:
    block_optional_imports()
    for package in ("esnode.cli", "esnode.sdk"):
        path = importlib.import_module(package).__path__
        for module in pkgutil.walk_packages(path, f"{package}."):
            importlib.import_module(module.name)
    importlib.import_module("esnode.runtime.http_deadline")
    gc.freeze()


def run_command(request: dict) -> None:
    """Run in the child, and exit."""
    for descriptor, path in enumerate((os.devnull, request["stdout"], request["stderr"])):
        os.dup2(os.open(path, os.O_RDWR), descriptor)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    signal.setitimer(signal.ITIMER_REAL, request["timeout_seconds"])
    sys.argv = ["esnode", *request["arguments"]]
    try:
        main()
    except SystemExit as ended:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(ended.code or 0)  # finalizing the modules would copy all of their memory
    raise AssertionError("main() always exits")


if __name__ == "__main__":
    preload()
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            run_command(json.loads(line))
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)
