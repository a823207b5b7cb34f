"""Follows Slurm's `PrivateData`, so that the agent does not publish what Slurm keeps private."""

import re

import trio

from esnode.control.schedulers.model import SchedulerError
from esnode.control.schedulers.slurm.client import SlurmClient

_READ_SECONDS = 600.0
_RETRY_SECONDS = 30.0
_SETTING = re.compile(r"^PrivateData *= *(.*)$", re.MULTILINE)
_COVERING_NAMES = {"jobs", "usage", "users"}


class SlurmPrivacy:
    """Knows whether the site hides users' jobs from each other."""

    def __init__(self, client: SlurmClient) -> None:
        self._client = client
        self.is_private = True
        """True until Slurm has answered. A later failure keeps the last answer."""

    async def run(self) -> None:
        """Read the setting regularly, until cancelled."""
        while True:
            try:
                config = await self._client.run("scontrol", "show", "config")
            except SchedulerError:  # the scheduler's own poll reports that
                await trio.sleep(_RETRY_SECONDS)
                continue
            setting = _SETTING.search(config)
            values = setting[1].strip().lower().split(",") if setting else ()
            self.is_private = not _COVERING_NAMES.isdisjoint(values)
            await trio.sleep(_READ_SECONDS)
