"""Imports the frameworks once, then runs each requested script in a forked process.

The imports take ten times the CPU time of a test's training. Each line of the input is a request
in JSON. The server answers with the process id, and later with the exit code.
"""

import atexit
import functools
import gc
import importlib
import json
import multiprocessing
import os
import runpy
import sys

import spare_python


def serve():
    """Fork for each request on standard input.

    Returns the request in the child, and None in the server at the end of its input.
    """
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


def reseed():
    """Seed the generators as the import of PyTorch and NumPy does in a new process.

    FIRST_SEED names a file that passes the seed of a job's first attempt to its undisturbed run.
    """
    if watcher := sys.modules.get("esnode_hook.python_random"):
        watcher.patch(sys.modules["random"])
    seeds = sys.modules.get("esnode_hook.seeds")
    if seeds is None:
        return
    seeds.process_seed.cache_clear()
    path = os.environ.get("FIRST_SEED", os.devnull)
    if not os.path.exists(path):
        with open(path, "w") as file:
            file.write(str(seeds.process_seed()[1]))
    elif path != os.devnull and not os.environ["ESNODE_JOB_HOOK_ID"]:
        with open(path) as file:
            first_seed = int(file.read())
        seeds.process_seed = lambda: ("", first_seed)
    seeds.seed_torch(sys.modules["torch"])
    seeds.seed_numpy(importlib.import_module("numpy.random"))


@functools.cache
def prepare_process(_pid):
    """Give a process the interpreter's default start method, even if it is a forked rank."""
    multiprocessing.set_start_method(None, force=True)
    spare_python.prepare()


def run_script(run_path, *arguments, **keywords):
    if keywords.get("run_name") == "__main__":
        prepare_process(os.getpid())
    return run_path(*arguments, **keywords)


def run(request):
    os.setsid()
    os.chdir(request["folder"])
    os.environ.update(request["variables"])
    output = os.open(request["output"], os.O_WRONLY | os.O_APPEND)
    os.dup2(output, 1)
    os.dup2(output, 2)
    sys.argv = request["arguments"]
    # As at the start of a Python. Older hooks have no such step.
    getattr(sys.modules["esnode_hook.startup"], "take_out_state", lambda: None)()
    reseed()
    runpy.run_path = functools.partial(run_script, runpy.run_path)  # torchrun's ranks use it too
    runpy.run_path(sys.argv[0], run_name="__main__")
    # Unloading the frameworks would take longer than the training.
    atexit._run_exitfuncs()
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    gc.disable()
    accepted = serve()
    gc.enable()
    if accepted is not None:
        run(accepted)
