"""What a signal does where nobody listens for it: before the agent does, and after it stopped."""

import signal
from collections.abc import Awaitable, Callable
from types import FrameType

import trio

HEARD = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2)


def run_outlasting_signals(
    main: Callable[[], Awaitable[None]], *, is_stopping: Callable[[], bool]
) -> None:
    """Run `main` under trio, and let no second signal spoil its orderly end.

    Before that end begins, a signal that nobody listens for ends the process at once.

    A trio receiver gives back the handlers that it found when it closes, and hands them what it
    had not told yet. By default those would end the process in the middle of its last steps, with
    another exit code than 0.
    """

    def handle(number: int, frame: FrameType | None) -> None:
        if not is_stopping():
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    async def run() -> None:
        await main()
        # Trio closes the socket that signals wake it by before it tells the interpreter, which
        # complains with a traceback of every signal in between. Nothing is left to be woken for.
        signal.set_wakeup_fd(-1)

    for number in HEARD:
        signal.signal(number, handle)
    trio.run(run)
    for number in HEARD:  # an interpreter that ends forgets handlers, but not this
        signal.signal(number, signal.SIG_IGN)
