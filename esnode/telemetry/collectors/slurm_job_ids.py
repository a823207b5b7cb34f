"""Finds the job ID of a Slurm job whose cgroup is named by its SLUID, as since Slurm 26.05.

Each step's daemon runs in the cgroup `SLUID/step_N/slurm`, with the job ID in its title. Unlike a
job's environment, that title can be read without privilege, and the job's user cannot change it.
Source: Slurm documentation, "Control Group v2 plugin", hierarchy overview.
"""

import contextlib
import glob
import os
import re
from pathlib import Path

from cluster.base.structs import replace
from esnode.model.readings.gpu import ProcessOwner

_TITLE = re.compile(rb"slurmstepd: \[(\d{1,10})[.+]")
_KNOWN_MAX = 1024


class SlurmJobIds:
    """Replaces SLUIDs with job IDs. A job whose ID cannot be found keeps its SLUID."""

    def __init__(self, procfs: str | os.PathLike[str], sysfs: str | os.PathLike[str]) -> None:
        self._procfs = Path(procfs)
        self._cgroups = Path(sysfs, "fs/cgroup")
        self._known: dict[str, str] = {}

    def resolve(self, owner: ProcessOwner) -> ProcessOwner:
        """Return the owner under the name that `squeue` and the job mapping files use."""
        if owner.kind != "slurm" or owner.name.isdecimal():
            return owner
        job_id = self._known.get(owner.name) or self._find(owner.name)
        if job_id is None:
            return owner
        if len(self._known) >= _KNOWN_MAX:
            self._known = {}
        self._known[owner.name] = job_id
        return replace(owner, name=job_id)

    def _find(self, sluid: str) -> str | None:
        pattern = f"*/*slurmstepd.scope/{sluid}/step_*/slurm/cgroup.procs"
        for path in glob.iglob(pattern, root_dir=self._cgroups):
            with contextlib.suppress(OSError):  # the step has ended
                for pid in (self._cgroups / path).read_text().split():
                    if title := _TITLE.match((self._procfs / pid / "cmdline").read_bytes()):
                        return title[1].decode()
        return None
