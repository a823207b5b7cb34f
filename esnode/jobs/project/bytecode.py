"""Finds the folders in which Python caches the bytecode of mounted modules. All calls block.

Python takes cached bytecode if the source has the same size and second of modification. A job with
a mounted module could thus load the bytecode of another version, or leave its own to other
processes. So such a job gets an empty, private folder in place of each cache. Source: PEP 3147.
"""

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator

_CACHE = "__pycache__"


def private_cache_folders(mounted: Iterable[str], prefix: str) -> Iterator[str]:
    """Yield the folders to cover, and make each if necessary. Cover one before taking the next.

    `prefix` is the value of `PYTHONPYCACHEPREFIX`, below which Python repeats a module's path.
    """
    folders = _module_folders(path for path in mounted if path.endswith(".py"))
    real_folders = sorted({os.path.realpath(folder) for folder in folders})
    # Even with a prefix, `python -I` uses the usual folder.
    caches = [(os.path.join(folder, _CACHE), not prefix) for folder in real_folders]
    if prefix:
        caches += [(prefix + folder, True) for folder in sorted(folders) if folder != "/"]
    for cache, is_used in caches:
        if is_used:
            with contextlib.suppress(OSError):  # then the job cannot write bytecode there either
                os.makedirs(cache, exist_ok=True)
        real_cache = os.path.realpath(cache)
        try:
            status = os.stat(real_cache)
        except OSError:
            continue
        if real_cache not in real_folders and may_cover(real_cache, status):
            yield real_cache


def _module_folders(modules: Iterable[str]) -> set[str]:
    """Python does not resolve links in a module's path, so each spelling has its own cache."""
    folders = set()
    for path in modules:
        folder = os.path.dirname(path)
        real_folder = os.path.realpath(folder)
        folders |= {real_folder, os.path.dirname(os.path.realpath(path))}
        if os.path.realpath(os.path.normpath(folder)) == real_folder:
            folders.add(os.path.normpath(folder))
    return folders


def may_cover(path: str, status: os.stat_result) -> bool:
    """A link must not get a folder of the system covered, which the supervisor may still need."""
    is_cache = status.st_uid == os.geteuid() or os.path.basename(path) == _CACHE
    return is_cache and stat.S_ISDIR(status.st_mode)
