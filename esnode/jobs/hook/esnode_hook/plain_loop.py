"""Answers save requests in a hand-written training loop, which has no framework to attach to.

The script calls `checkpoint_if_requested` before each step, passes its own save function, and loads
its own checkpoint when it restarts. The *responder* polls for esnode's requests; its `guard()`
catches any error of the hook, so that training continues.
"""

from __future__ import annotations

import atexit
import functools
from typing import TYPE_CHECKING

from .formats import PLAIN_LOOP
from .messages import describe
from .ranks import distributed_size
from .responder import Responder, report_unsupported
from .settings import read_settings

if TYPE_CHECKING:
    from collections.abc import Callable


class _Loop:
    def __init__(self, responder: Responder) -> None:
        self.responder = responder
        self.has_started = False


def before_step(step: int, save: Callable[[], object]) -> None:
    """Answer a request, if there is one. May end the process."""
    loop = _attach()
    if loop is None or not loop.responder.is_active:
        return
    with loop.responder.guard():
        step = int(step)
        if not loop.has_started:
            loop.has_started = True
            loop.responder.start(step, has_resumed=step > 0, saved_at_unix_seconds=None)
        loop.responder.poll(step, save)


@functools.cache
def _attach() -> _Loop | None:
    settings = read_settings()
    if settings is None:
        return None
    try:
        responder = Responder(settings, PLAIN_LOOP, distributed_size(), is_framework=False)
    except Exception as error:
        report_unsupported(settings, PLAIN_LOOP, describe(error))
        return None
    atexit.register(responder.close)
    return _Loop(responder)
