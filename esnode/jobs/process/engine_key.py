"""Finds the API key that a job's model server demands for its metrics. All calls block.

llama.cpp protects `/metrics` with the key of its API. The key is read from the server's own
process, because a script or a shell may have passed it. It is never stored.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from esnode.base.user_folders import FolderHung
from esnode.jobs.inventory.listeners import listening_pids
from esnode.jobs.inventory.metering import metrics_url_of
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.process.user_access import read_as

_HEADER_VALUE = re.compile(r"[!-~][ -~]*")
"""The error about any other value would quote the key."""


class _Launch(NamedTuple):
    """How a server was started."""

    words: Sequence[str]
    environment: Mapping[str, str]
    folder: str


def engine_key(job: Job) -> str | None:
    """Return the key for the job's metrics URL; None unless that URL is on its `engine.url`."""
    spec = job.spec
    if spec is None or spec.engine_url is None or (url := metrics_url_of(spec)) is None:
        return None
    if _origin(url) != _origin(spec.engine_url):
        return None
    submitted = _Launch(spec.command, dict(spec.environment), spec.workdir or "/")
    for launch in _launches(url, job.owner, submitted):
        for keys in _key_lists(launch, job.owner):
            key = keys.partition(",")[0].strip()
            if _HEADER_VALUE.fullmatch(key):
                return key
    return None


def _origin(url: str) -> tuple[str, str | None, int | None]:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port


def _launches(url: str, owner: Owner, submitted: _Launch) -> list[_Launch]:
    """Return the launches of the owner's processes on the URL's port, and then the submitted one.

    A container's server is hidden behind a proxy, so only the submitted command shows its key.
    """
    import psutil  # imported late: it takes 1 MiB

    launches = []
    for pid in listening_pids(url):
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            if process.uids().real == owner.uid:
                launches.append(_Launch(process.cmdline(), process.environ(), process.cwd()))
            elif process.uids().real != 0:
                return []  # another user has taken the port, and must not receive the key
    return [*launches, submitted]


def _key_lists(launch: _Launch, owner: Owner) -> Iterator[str]:
    """Yield each value that may hold keys, which commas separate."""
    yield from _values(launch, "--api-key", "LLAMA_API_KEY")
    for path in _values(launch, "--api-key-file", "LLAMA_ARG_API_KEY_FILE"):
        with suppress(FolderHung):
            content = b"".join(read_as(owner, [os.path.join(launch.folder, path)]).values())
            lines = content.decode(errors="replace").splitlines()
            yield from (line for line in lines if not line.startswith("#"))


def _values(launch: _Launch, option: str, variable: str) -> Iterator[str]:
    """Yield the values of one setting. llama.cpp takes `_` for `-` in an option's name."""
    for word, following in zip(launch.words, (*launch.words[1:], ""), strict=False):
        name, equals, value = word.partition("=")
        if name.replace("_", "-") == option:
            yield value if equals else following
    for word in launch.words:  # as in `docker run -e NAME=VALUE`
        if word.startswith(f"{variable}="):
            yield word.partition("=")[2]
    if variable in launch.environment:
        yield launch.environment[variable]
