"""Installed as `sitecustomize.py`, which Python imports at start-up.

Every Python of the job runs this file, so its syntax must suit versions that the hook does not.
"""

import os
import sys


def _start_hook():  # type: () -> None
    try:
        __import__("esnode_hook.startup", fromlist=["start"]).start()
    except Exception as error:
        sys.stderr.write("esnode: the training hook is off: " + repr(error) + "\n")


def _run_hidden_sitecustomize():  # type: () -> None
    """Run the `sitecustomize` module that Python would have found without this file."""
    import importlib.machinery
    import importlib.util

    folders = [os.path.realpath(folder) for folder in sys.path]
    own_folder = os.path.realpath(os.path.dirname(__file__))
    later = [folder for folder in folders[folders.index(own_folder) :] if folder != own_folder]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", later)
    if spec is None or spec.loader is None:
        return
    module = importlib.util.module_from_spec(spec)
    sys.modules["sitecustomize"] = module
    spec.loader.exec_module(module)


if __name__ == "sitecustomize":
    _version = tuple(sys.version_info[:2])
    if _version >= (3, 9):
        _start_hook()
    if _version >= (3, 5):
        _run_hidden_sitecustomize()
