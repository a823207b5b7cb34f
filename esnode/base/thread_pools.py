"""Separate thread pools for calls that may hang.

An abandoned thread keeps its place in its pool. Trio's default pool is therefore only for calls
that must return.
"""

import trio

_pools = trio.lowlevel.RunVar[dict[str, trio.CapacityLimiter]]("thread pools")


def thread_pool(name: str, threads_max: int = 8) -> trio.CapacityLimiter:
    """Return the pool of this name, which is usually that of the calling module."""
    pools = _pools.get({})
    if name not in pools:
        pools[name] = trio.CapacityLimiter(threads_max)
        _pools.set(pools)
    return pools[name]
