"""Writes job logs. A full disk never blocks or kills the job."""

import os

from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.long_output import LongOutput


class RotatingLog:
    """A size-rotated log. Output that cannot be written is dropped and counted."""

    def __init__(self, launch: Launch) -> None:
        self.size_max = int(launch["logs"]["bytes_max"])
        self.files = int(launch["logs"]["files"])
        self.owner = (launch["uid"], launch["gid"])
        self.written_total = 0
        self.lost_total = 0
        self.error = ""
        """The last write error."""
        self.file = -1
        self.size = 0
        self._long_output = LongOutput(launch)

    def write(self, data: bytes) -> None:
        """Append output, rotating as needed."""
        view = memoryview(data)
        while view:
            try:
                if self.file < 0 or self.size >= self.size_max:
                    self._rotate()
                count = os.write(self.file, view[: max(1, self.size_max - self.size)])
            except OSError as error:
                self.lost_total += len(view)
                self.error = f"output was lost: {error.strerror}"
                return
            self.size += count
            self.written_total += count
            view = view[count:]

    def finish(self) -> None:
        """Complete the user's file, if the job's output has needed one."""
        names = [name for name in map(_name, reversed(range(self.files))) if os.path.exists(name)]
        if len(names) == self.files:
            self._long_output.complete(names)

    def _rotate(self) -> None:
        if self.file >= 0:
            os.close(self.file)
            self.file = -1
            oldest = _name(self.files - 1)
            if os.path.exists(oldest):
                self._long_output.save(oldest, _name(self.files - 2))
            for number in range(self.files - 1, 0, -1):
                if os.path.exists(_name(number - 1)):
                    os.replace(_name(number - 1), _name(number))
            if self.files == 1:
                os.unlink("output.log")
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
        self.file = os.open("output.log", flags, 0o600)
        if os.geteuid() == 0:
            os.fchown(self.file, *self.owner)
        self.size = os.fstat(self.file).st_size


def _name(number: int) -> str:
    return f"output.log.{number}" if number else "output.log"
