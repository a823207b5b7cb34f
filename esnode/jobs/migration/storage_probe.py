"""A program that inspects a shared checkpoint directory as the job's user.

It has only that user's permissions, so it may follow links, and it works where NFS squashes root.
It reads one JSON request and writes one JSON reply. A marker is removed when stdin closes, even if
the agent has crashed. The agent runs this file by path: import only the standard library.

The agent uses it to prove that two nodes share the directory. On the source, `mark` creates a
*marker*, an empty file with a random name. On the destination, `compare` looks for that file.
"""

import contextlib
import heapq
import json
import os
import stat
import sys
import time
from collections.abc import Iterator
from typing import Any

MARKER_PREFIX = ".esnode-marker-"
MARKER_WAIT_SECONDS = 1.0
SCAN_ENTRIES_MAX = 20_000
SCAN_SECONDS = 2.0
LISTING_BYTES_MAX = 24 * 1024
"""Keeps the list of files within one peer request."""


def nearest_directory(path: str) -> str:
    """Return the directory, or the one in which the job would create it."""
    path = os.path.realpath(path)
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    return path


def walk(top: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield regular files, from the most recently changed directories first, within the limits."""
    deadline = time.perf_counter() + SCAN_SECONDS

    # A min-heap of (negated modification time, directory), so the newest directory comes first.
    pending = [(0.0, top)]
    visited = set()
    count = 0
    while pending:
        _, directory = heapq.heappop(pending)
        # Symbolic links can lead to one directory twice, or form a loop.
        real_path = os.path.realpath(directory)
        if real_path in visited:
            continue
        visited.add(real_path)
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                count += 1
                if count > SCAN_ENTRIES_MAX or time.perf_counter() > deadline:
                    return
                try:
                    status = entry.stat()
                except OSError:
                    continue  # a dangling link, or a file that the job has just removed
                if stat.S_ISDIR(status.st_mode):
                    heapq.heappush(pending, (-status.st_mtime, entry.path))
                elif stat.S_ISREG(status.st_mode) and not entry.name.startswith(MARKER_PREFIX):
                    yield entry.path, status


def flush(path: str) -> None:
    """Write a file or directory through to the storage."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def describe_files(top: str, files: list[tuple[str, os.stat_result]]) -> Iterator[dict[str, Any]]:
    """Describe the newest files, as many as fit in a peer request."""
    real_top = os.path.join(nearest_directory(top), "")
    device = os.stat(real_top).st_dev
    listing_bytes = 0
    for path, status in sorted(files, key=lambda file: -file[1].st_mtime_ns):
        is_outside = status.st_dev != device or not os.path.realpath(path).startswith(real_top)
        if is_outside and path.endswith(".log"):
            continue  # wandb links to a log in the user's cache directory
        name = os.path.relpath(path, top)
        if not name.isprintable():
            continue
        file = {
            "name": name,
            "size_bytes": status.st_size,
            "modified_nanoseconds": status.st_mtime_ns,
            "is_outside": is_outside,
        }
        listing_bytes += len(json.dumps(file))
        if listing_bytes > LISTING_BYTES_MAX:
            return
        yield file


def mark(request: dict[str, Any], cleanup: contextlib.ExitStack) -> dict[str, Any]:
    """On the source: list the job's recent files, and create the marker."""
    top = request["directory"]
    files = [file for file in walk(top) if file[1].st_ctime >= request["since_unix_seconds"]]
    if request["should_flush"]:
        for path, _ in files:
            flush(path)
        for directory in {os.path.dirname(path) for path, _ in files}:
            with contextlib.suppress(OSError):  # some file systems cannot flush a directory
                flush(directory)
    marker = os.path.join(nearest_directory(top), MARKER_PREFIX + request["marker"])
    os.close(os.open(marker, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    cleanup.callback(os.unlink, marker)
    return {"files": list(describe_files(top, files))}


def current_size(path: str) -> int | None:
    """Return a file's size; None if it is missing. NFS revalidates its caches only on open."""
    for opened in (os.path.dirname(path), path):
        with contextlib.suppress(OSError):
            os.close(os.open(opened, os.O_RDONLY | os.O_NONBLOCK))
    try:
        return os.stat(path).st_size
    except OSError:
        return None


def sees_marker(top: str, marker: str) -> bool:
    """Return whether the marker is where the source created it."""
    directory = nearest_directory(top)
    return current_size(os.path.join(directory, MARKER_PREFIX + marker)) is not None


def compare(request: dict[str, Any]) -> dict[str, Any]:
    """On the destination: look for the marker, and name the files that differ."""
    top = request["directory"]
    deadline = time.perf_counter() + MARKER_WAIT_SECONDS
    while not sees_marker(top, request["marker"]):
        if time.perf_counter() > deadline:
            return {"error": "is not on storage that both nodes share; mount it at the same path"}
        time.sleep(0.1)
    if not os.access(nearest_directory(top), os.W_OK):
        return {"error": "is not writable on the destination; check its mount options"}
    differing = []
    for name, expected_bytes in request["sizes"].items():
        size_bytes = current_size(os.path.join(top, name))
        if size_bytes is None or expected_bytes not in (None, size_bytes):
            differing.append(name)
    return {"differing": differing}


def main() -> None:
    """Serve one request."""
    request = json.loads(sys.stdin.readline())
    with contextlib.ExitStack() as cleanup:
        try:
            if os.geteuid() != request["uid"]:
                os.setgroups(request["groups"])
                os.setgid(request["gid"])
                os.setuid(request["uid"])
            reply = mark(request, cleanup) if request["action"] == "mark" else compare(request)
        except OSError as error:
            reply = {"error": f"cannot be written by the job's user: {error.strerror}"}
        sys.stdout.write(json.dumps(reply) + "\n")
        sys.stdout.flush()
        sys.stdin.read()


if __name__ == "__main__":
    main()
