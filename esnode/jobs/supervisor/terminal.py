"""Opens the terminal or pipe that a job writes to."""

import os

from esnode.jobs.supervisor.launch_file import Launch

_TERMINAL_SIZE = (24, 120)


def open_output(launch: Launch) -> tuple[int, int]:
    """Return the supervisor's and the job's end of the job's output.

    Programs buffer a pipe, and a signal discards that buffer. They write each line to a terminal.
    """
    try:
        ends = _open_terminal(launch) if launch.get("has_terminal") else os.pipe()
    except OSError:  # no /dev/ptmx, or no terminal left
        ends = os.pipe()
    os.set_blocking(ends[0], False)
    return ends


def _open_terminal(launch: Launch) -> tuple[int, int]:
    import termios  # imported late: Windows lacks it
    import tty

    reader, terminal = os.openpty()
    try:
        tty.setraw(terminal)  # keeps the bytes as they are written
        termios.tcsetwinsize(terminal, _TERMINAL_SIZE)
        if os.geteuid() == 0:  # the job may open /dev/stdout
            os.fchown(terminal, launch["uid"], launch["gid"])
        # Write-only, so that a prompt that reads from standard error fails instead of waiting.
        return reader, os.open(os.ttyname(terminal), os.O_WRONLY | os.O_NOCTTY)
    except (OSError, termios.error) as error:
        os.close(reader)
        raise OSError(*error.args) from None
    finally:
        os.close(terminal)
