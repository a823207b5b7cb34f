"""Shows a demo in the console, which runs as a child process and owns the terminal."""

import io
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import click

from cluster.base.files import atomic_write
from esnode.cli.console import has_terminal
from esnode.cli.shared.context import wants_color
from esnode.cli.shared.text import echo

Caption = Callable[[str], None]
"""Shows one line of narration in the console."""


class TerminalBuffer(io.StringIO):
    """Holds output for the terminal, so writers must wrap it to the terminal's width."""

    def isatty(self) -> bool:
        """Pretend to be a terminal."""
        return True


@contextmanager
def demo_console(
    state_dir: Path, screen: str, operator_dir: Path | None = None
) -> Iterator[Caption | None]:
    """Open the console if the demo runs on a terminal; otherwise yield None.

    Quitting the console interrupts the demo like Ctrl-C. The demo's output is printed afterwards.
    """
    ctx = click.get_current_context(silent=True)
    if ctx is None or ctx.params.get("no_console") or not has_terminal():
        yield None
        return
    caption = state_dir / "caption"
    command = [
        sys.executable,
        "-m",
        "esnode",
        "console",
        f"--state-dir={state_dir}",
        f"--screen={screen}",
        "--refresh=1s",
        f"--caption-file={caption}",
        *([f"--operator-dir={operator_dir}"] if operator_dir else []),
        *([] if wants_color(ctx) else ["--no-color"]),
    ]
    inherited_env = {
        name: text for name, text in os.environ.items() if not name.startswith("ESNODE_")
    }
    process = subprocess.Popen(command, env=inherited_env, cwd=state_dir)
    closing = threading.Event()
    output = TerminalBuffer()
    main_thread = threading.get_ident()

    def interrupt_on_exit() -> None:
        process.wait()
        if not closing.is_set():
            signal.pthread_kill(main_thread, signal.SIGINT)

    # The signal may have been inherited as ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=interrupt_on_exit, daemon=True).start()
    try:
        with redirect_stdout(output), redirect_stderr(output):
            yield lambda text: atomic_write(caption, text.encode(), fsync=False)
    finally:
        closing.set()
        process.terminate()
        try:
            process.wait(5)
        except subprocess.TimeoutExpired:
            process.kill()
        echo(output.getvalue(), nl=False)
