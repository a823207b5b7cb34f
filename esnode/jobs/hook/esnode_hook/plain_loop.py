"""Answers save requests in a hand-written training loop, which has no framework to attach to.

The script calls `checkpoint_if_requested` before each step, passes its own save function, and loads
its own checkpoint when it restarts. The *responder* polls for esnode's requests; its `guard()`
catches any error of the hook, so that training continues.

The hook cannot see such a loop end, so the training lasts until its process exits.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import traceback
from typing import TYPE_CHECKING, NoReturn

from . import process_reports
from .formats import PLAIN_LOOP
from .messages import describe
from .ranks import distributed_size
from .responder import Responder, report_unsupported
from .settings import read_settings
from .user_code import is_user_file

if TYPE_CHECKING:
    from collections.abc import Callable

_POOLS = ("multiprocessing.pool", "multiprocess.pool", "concurrent.futures.process")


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
            loop.responder.start(
                step, has_resumed=step > 0, saved_at_unix_seconds=None, sees_end=not _is_worker()
            )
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
    _report_direct_exit(responder)
    return _Loop(responder)


def _is_worker() -> bool:
    """Return whether a library may kill this process after its task, as a pool or Ray does."""
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    if script is not None and not is_user_file(script):
        return True
    modules = {
        frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(sys._getframe())
    }
    return not modules.isdisjoint(_POOLS)


def _report_direct_exit(responder: Responder) -> None:
    """`os._exit` and `os.exec*` skip `atexit`.

    Scripts call the first to avoid a hang, as does `multiprocessing`, and the others to go on with
    an evaluation. Every `os.exec*` function calls `execv` or `execve`.
    """
    pid = os.getpid()
    folder = responder.settings.report_folder

    def report(*, is_in_call: bool) -> None:
        # This may run in a signal handler, so it must not wait for the status's lock.
        responder.status.fields["is_in_call"] = is_in_call
        if folder is not None:
            with contextlib.suppress(Exception):
                process_reports.write_report(folder, responder.status.fields)

    def with_report(leave: Callable[..., NoReturn]) -> Callable[..., NoReturn]:
        def report_and_leave(*arguments: object, **options: object) -> NoReturn:
            is_training = os.getpid() == pid and responder.status.fields.get("is_in_call")
            if is_training:
                report(is_in_call=False)
            try:
                leave(*arguments, **options)
            finally:  # the call has failed, so the training goes on
                if is_training:
                    report(is_in_call=True)

        return report_and_leave

    for name in ("_exit", "execv", "execve"):
        vars(os)[name] = with_report(vars(os)[name])
