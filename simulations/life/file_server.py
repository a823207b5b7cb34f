"""A file server that hangs, for agents whose threads otherwise run inline.

A call that reaches the hung folder is repeated in a real thread, which blocks there and keeps its
place in its pool. Only one thread runs at a time, so a life still depends only on its seed.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any

import trio

from simulations.life.cluster import Cluster
from simulations.life.sandbox import patch
from simulations.life.server import CURRENT


class _WouldHang(BaseException):
    """Ends the life if it is raised on an agent's event loop, which must never block."""


class _HungServer:
    def __init__(self, folder: Path) -> None:
        self._folder = str(folder)
        self._real_stat = os.stat
        self._run_inline = trio.to_thread.run_sync
        self._is_back = trio.Event()
        self._has_blocked = threading.Semaphore(0)
        self._blocked: dict[threading.Thread, threading.Event] = {}
        self._pools: dict[threading.Thread, trio.CapacityLimiter] = {}

    def stat(self, path: Any, **options: Any) -> os.stat_result:
        if CURRENT.get(None) and str(path).startswith(self._folder):
            if (answered := self._blocked.get(threading.current_thread())) is None:
                raise _WouldHang(path)
            self._has_blocked.release()
            answered.wait()
        return self._real_stat(path, **options)

    async def run_sync(
        self, function: Callable[..., Any], *arguments: object, **options: Any
    ) -> Any:
        pool = options.get("limiter") or trio.to_thread.current_default_thread_limiter()
        call = partial(function, *arguments)
        if pool.available_tokens:
            try:
                return await self._run_inline(call)
            except _WouldHang:
                self._block(call, pool)
        await self._is_back.wait()
        return await self._run_inline(call)

    def _block(self, call: Callable[[], object], pool: trio.CapacityLimiter) -> None:
        def run() -> None:
            with suppress(Exception):  # its task repeats the call, and gets the error then
                call()
            self._has_blocked.release()

        thread = threading.Thread(target=copy_context().run, args=(run,), daemon=True)
        pool.acquire_on_behalf_of_nowait(thread)
        self._pools[thread] = pool
        self._blocked[thread] = threading.Event()
        thread.start()
        self._has_blocked.acquire()

    async def come_back(self) -> None:
        for thread, answered in self._blocked.items():
            answered.set()
            thread.join()
            self._pools[thread].release_on_behalf_of(thread)
        self._is_back.set()


@contextmanager
def hung_folder(life: Cluster, folder: Path) -> Iterator[None]:
    """Let every agent's `stat` in this folder hang."""
    server = _HungServer(folder)
    replacements = {
        "os:stat": server.stat,
        "trio.to_thread:run_sync": server.run_sync,
        "esnode.base.user_folders:SLOW_SECONDS": 0.0,  # it would wait in real time
    }
    originals = {target: patch(target, value) for target, value in replacements.items()}
    try:
        yield
    finally:
        for target, value in originals.items():
            patch(target, value)
        life.loop.call(server.come_back)
