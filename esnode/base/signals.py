"""Signal handling during agent startup and shutdown."""

import signal
import sys
from collections.abc import Awaitable, Callable
from types import FrameType

import trio

from cluster.base import system

HANDLED_SIGNALS = system.signals("SIGTERM", "SIGINT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGBREAK")


def run_with_graceful_shutdown(
    main: Callable[[], Awaitable[None]], *, is_stopping: Callable[[], bool]
) -> None:
    """Run `main` under trio, ignoring further signals once shutdown has begun.

    Before shutdown, a signal without a receiver terminates the process. A closing trio receiver
    redelivers pending signals to the previous handlers; the default ones would abort shutdown with
    a non-zero exit code.
    """

    def handle(number: int, frame: FrameType | None) -> None:
        if not is_stopping():
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    async def run() -> None:
        await main()
        # Trio closes its wakeup socket before unregistering it, and the interpreter prints a
        # traceback for any signal in between.
        signal.set_wakeup_fd(-1)

    for number in HANDLED_SIGNALS:
        signal.signal(number, handle)

    def report(unraisable: sys.UnraisableHookArgs) -> None:
        # The interpreter prints a traceback for a signal that arrives while its handler changes.
        if "ignored due to race condition" not in str(unraisable.exc_value):
            previous_hook(unraisable)

    trio.run(run)
    previous_hook = sys.unraisablehook
    sys.unraisablehook = report
    for number in HANDLED_SIGNALS:  # SIG_IGN survives interpreter shutdown; handlers do not
        signal.signal(number, signal.SIG_IGN)
