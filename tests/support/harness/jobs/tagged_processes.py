"""Finds the processes of jobs by the tag in their environment."""

from esnode.jobs.process.processes import PROC, scan_tagged
from esnode.jobs.supervisor.processes import EnvironmentReader


def find_tagged(proc=PROC):
    return scan_tagged(EnvironmentReader(), proc).named
