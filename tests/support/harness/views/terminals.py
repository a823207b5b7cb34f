"""Runs a command in a real pseudo-terminal, as a login does."""

import contextlib
import os
import re
import select
import subprocess
import termios

from tests.support.harness.agent.agents import slowness, wait_until


class Terminal:
    """The user's side of a terminal. `setsid` makes it the command's controlling terminal."""

    def __init__(self, command, **options):
        self._fd, device = os.openpty()
        self.resize(24, 200)
        self._first_modes = termios.tcgetattr(self._fd)
        self.process = subprocess.Popen(
            ["setsid", "--ctty", *command], stdin=device, stdout=device, stderr=device, **options
        )
        os.close(device)
        self.screen = ""
        self._matched = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.hang_up()
        try:
            self.process.wait(20 * slowness())
        finally:
            self.process.kill()

    @property
    def has_first_modes(self):
        return termios.tcgetattr(self._fd) == self._first_modes

    def type(self, text):
        os.write(self._fd, text.encode())

    def resize(self, rows, columns):
        termios.tcsetwinsize(self._fd, (rows, columns))

    def hang_up(self):
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def expect(self, pattern, seconds=90):
        """Wait for a match in the output after the last match."""

        def find():
            self._read()
            return re.compile(pattern).search(self.screen, self._matched)

        try:
            wait_until(find, seconds=seconds, why=pattern)
        except BaseException as error:
            error.add_note(self.screen[-3000:])
            raise
        match = find()
        self._matched = match.end()
        return match

    def exit_code(self, seconds=90):
        wait_until(
            lambda: self._read() or self.process.poll() is not None, seconds=seconds, why="the exit"
        )
        self._read()
        return self.process.returncode

    def _read(self):
        with contextlib.suppress(OSError):  # the command has exited
            while select.select([self._fd], [], [], 0.02)[0]:
                self.screen += os.read(self._fd, 1 << 16).decode(errors="replace")
