"""Passes a job's own port on to the parts of one training that the job submits.

A submitted job normally gets a free port, so that the runs of a sweep can share a node. The parts
of one training must instead meet at the same port, and the submitting job's is the one they share.
"""

import contextlib
import os

from esnode.cli.job._caller_environment import caller_environment
from esnode.cli.job._command_files import launch_code
from esnode.readings.schemas._job_spec import SpecDocument
from esnode.workloads._model.several_nodes import must_share_port
from esnode.workloads._process.ports import assigned_variables


def add_shared_port(document: SpecDocument, *, takes_all: bool) -> None:
    """Add the port variables that a part's scripts read, or with `takes_all` all of them."""
    names = assigned_variables(os.environ)
    if not names:
        return
    command = document["command"]
    passed = caller_environment(command, takes_all=takes_all, keeps_ports=True).passed
    environment = {name: passed[name] for name in names if name in passed} | document["environment"]
    code = ""
    with contextlib.suppress(OSError), contextlib.chdir(document.get("workdir", os.curdir)):
        code = launch_code(command)
    if must_share_port(command, code, environment):
        document["environment"] = environment
