"""Imports a program once, and forks for each run of it: see `harness.forked_commands`.

The argument is `esnode` or `life`. Reads one JSON request per line, and prints each exit code.
"""

import gc
import importlib
import json
import os
import pkgutil
import runpy
import signal
import sys


def preload_esnode() -> None:
    from esnode.base.optional_imports import block_optional_imports

    block_optional_imports()
    for package in ("esnode.cli", "esnode.sdk"):
        path = importlib.import_module(package).__path__
        for module in pkgutil.walk_packages(path, f"{package}."):
            importlib.import_module(module.name)


def preload_life() -> None:
    for name in ("life", "migration", "power"):
        importlib.import_module(f"simulations.{name}.__main__")
    importlib.import_module("simulations.life.runner")._preload()


def run_request(request: dict) -> None:
    """Run the requested program in the forked child, as `python -m` would, and exit."""
    for descriptor, path in enumerate((os.devnull, request["stdout"], request["stderr"])):
        os.dup2(os.open(path, os.O_RDWR), descriptor)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    signal.setitimer(signal.ITIMER_REAL, request["timeout_seconds"])
    sys.argv = [request["module"], *request["arguments"]]
    try:
        runpy.run_module(request["module"], run_name="__main__")
    except SystemExit as ended:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(ended.code or 0)  # finalizing the modules would copy all of their memory
    raise AssertionError("each of these programs exits with a code")


if __name__ == "__main__":
    {"esnode": preload_esnode, "life": preload_life}[sys.argv[1]]()
    gc.freeze()
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            run_request(json.loads(line))
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)
