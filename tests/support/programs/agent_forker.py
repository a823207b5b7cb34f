"""Imports the agent once, and forks for each agent: see `harness.forked_agents`.

Reads one JSON request per line. Prints the agent's PID, and its exit code once it has ended.
"""

import gc
import importlib
import json
import os
import runpy
import sys


def preload() -> None:
    """Import only what `esnode agent` imports, in its order, so that no import error is hidden."""
    gc.disable()
    importlib.import_module("esnode.cli").block_optional_imports()
    for name in ("esnode.cli.agent", "esnode.agent.api.listener", "esnode.agent.node"):
        importlib.import_module(name)
    gc.freeze()
    gc.enable()


def run_agent(request: dict) -> None:
    """Run the agent in the forked child, as `python -m` would.

    The interpreter then shuts down as usual.
    """
    with open(os.devnull, "rb") as nothing, open(request["log_path"], "wb") as log:
        for descriptor, file in enumerate((nothing, log, log)):
            os.dup2(file.fileno(), descriptor)
    os.chdir(request["folder"])
    os.environ.update(request["environment"])
    sys.argv = request["arguments"]
    runpy.run_module(sys.argv[0], run_name="__main__")
    sys.exit()


if __name__ == "__main__":
    preload()
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            run_agent(json.loads(line))
        print(child, flush=True)
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)
