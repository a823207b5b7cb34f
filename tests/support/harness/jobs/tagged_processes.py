"""Finds the processes of jobs by the tag in their environment."""

from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.process.processes import PROC, scan_tagged


def find_tagged(proc=PROC):
    return scan_tagged(EnvironmentReader(), proc).named
