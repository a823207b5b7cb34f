"""Imports the frameworks once, then runs each requested script in a forked process.

The imports take ten times the CPU time of a test's training. Each line of the input is a request
in JSON. The server answers with the process id, and later with the exit code.
"""

import gc
import importlib
import json
import os
import runpy
import sys


def serve():
    """Return a request in the forked process, and None in the server at the end of its input."""
    for line in sys.stdin:
        request = json.loads(line)
        for name in request["imports"]:
            importlib.import_module(name)
        gc.freeze()
        child = os.fork()
        if child == 0:
            return request
        print(child, flush=True)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
    return None


def run(request):
    os.setsid()
    os.chdir(request["folder"])
    os.environ.update(request["variables"])
    output = os.open(request["output"], os.O_WRONLY | os.O_APPEND)
    os.dup2(output, 1)
    os.dup2(output, 2)
    sys.argv = request["arguments"]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    gc.disable()
    accepted = serve()
    gc.enable()
    if accepted is not None:
        run(accepted)
