"""Detects that another module has taken the name of the top-level package `cluster`."""

import sys
from importlib.machinery import PathFinder
from importlib.util import find_spec


def check_cluster_package() -> None:
    """Raise `ImportError` unless `import cluster` gives esnode's package.

    The other module is not executed. Job supervisors run this under `python -I -S`.
    """
    loaded = sys.modules.get("cluster")
    spec = find_spec("cluster") if loaded is None else loaded.__spec__
    if spec is None or spec.origin is None:  # uninstalling PyPI's package deletes `__init__.py`
        raise ImportError("esnode's package `cluster` is missing or incomplete; reinstall esnode")
    folders = list(spec.submodule_search_locations or ())
    if PathFinder.find_spec("method", folders):  # a subpackage of PyPI's
        raise ImportError(
            f"PyPI's package `cluster` in {folders[0]} conflicts with esnode's package of that "
            "name; run `pip uninstall cluster` and reinstall esnode, or use separate environments"
        )
    if not PathFinder.find_spec("gossip", folders):
        raise ImportError(
            f"{folders[0] if folders else spec.origin} hides esnode's package `cluster`; rename "
            "it, or remove its directory from sys.path"
        )
