"""Caches the BMC's sensor records, which ipmitool would otherwise fetch for every command.

Fetching them takes three requests per sensor, and reading a sensor only one.

The BMC (baseboard management controller) describes each sensor in a Sensor Data Record. `ipmitool
sdr dump` saves these records, and `ipmitool -S FILE` uses the saved copy.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from tempfile import NamedTemporaryFile

from esnode.drivers.ipmi import ProcessOutcome

DUMP_DEADLINES = 4
"""A dump may take this many times `ipmi_deadline`."""
_CACHE_SECONDS = 600.0
"""A firmware update can change the records."""

_Result = tuple[ProcessOutcome, str]
"""A command's outcome, and an error message that is empty on success."""


class SensorRecords:
    """Dumps the records every ten minutes, and passes them to each command in a temporary file.

    Between commands they are kept in memory, so a killed agent rarely leaves a file behind.
    """

    def __init__(
        self,
        run_command: Callable[[Sequence[str], float], _Result],
        deadline_seconds: float,
        clock: Callable[[], float],
    ) -> None:
        self._run_command = run_command
        self._deadline_seconds = deadline_seconds
        self._clock = clock
        self._records = b""
        self._refresh_due_at = -inf
        self._next_expiry_allowed_at = -inf

    def refresh(self) -> None:
        """Fetch the records if they are due. After a failure, the earlier ones stay in use."""
        if self._clock() < self._refresh_due_at:
            return
        with suppress(OSError), NamedTemporaryFile(prefix="esnode-sdr-") as file:
            outcome, error = self._run_command(
                ("sdr", "dump", file.name), DUMP_DEADLINES * self._deadline_seconds
            )
            self._refresh_due_at = self._clock() + _CACHE_SECONDS
            if not error:
                self._records = file.read()
            elif not outcome.is_overdue:
                self.expire()

    def expire(self) -> None:
        """Bring the next refresh forward, but only once in the time for which records are kept."""
        if (now := self._clock()) >= self._next_expiry_allowed_at:
            self._refresh_due_at = now
            self._next_expiry_allowed_at = now + _CACHE_SECONDS

    def run(self, command: Sequence[str]) -> _Result:
        """Run a command that needs the records; without any, ipmitool fetches them itself."""
        if self._records:
            with suppress(OSError), NamedTemporaryFile(prefix="esnode-sdr-") as file:
                file.write(self._records)
                file.flush()
                return self._run_command(("-S", file.name, *command), self._deadline_seconds)
        return self._run_command(command, self._deadline_seconds)
