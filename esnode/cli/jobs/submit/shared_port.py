"""Passes a job's own port on to the parts of one training that the job submits.

A submitted job normally gets a free port, so that the runs of a sweep can share a node. The parts
of one training must instead meet at the same port, and the submitting job's is the one they share.
"""

import contextlib
import os

from esnode.cli.jobs.submit.command_files import launch_code
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.several_nodes import must_share_port
from esnode.jobs.process.ports import assigned_variables
from esnode.model.documents.job_spec import SpecDocument


def add_shared_port(document: SpecDocument, *, fills_container: bool) -> None:
    """Add the submitting job's port variables, if the new job is one part of a training."""
    command = document["command"]
    names = assigned_variables(os.environ)
    if container := None if fills_container else container_command(command):
        names = tuple(name for name in names if name in container.values("-e", "--env"))
    if not names:
        return
    environment = {name: os.environ[name] for name in names} | document["environment"]
    code = ""
    with contextlib.suppress(OSError), contextlib.chdir(document.get("workdir", os.curdir)):
        code = launch_code(command)
    if must_share_port(command, code, environment):
        document["environment"] = environment
