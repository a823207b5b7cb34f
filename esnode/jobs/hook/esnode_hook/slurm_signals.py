"""Finds out whether Slurm signals every process of a job, or only a task's first one.

`scontrol show config` names the plugin that tracks processes, but omits `SignalChildrenProcesses`.
That option is read from `cgroup.conf`. Sources: cgroup.conf(5), and `proctrack_p_signal` in
proctrack_cgroup.c.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

_SCONTROL_SECONDS = 10.0
_DEFAULT_CONFIGS = (
    "/etc/slurm/slurm.conf",
    "/etc/slurm-llnl/slurm.conf",
    "/usr/local/etc/slurm.conf",
    "/run/slurm/conf/slurm.conf",  # slurmd's copy on a configless node
)
_COMMENT = re.compile(r"(?<!\\)#.*")
_INCLUDE = re.compile(r"(?im)^include[ \t]+(\S+)")
_OPTION = re.compile(r'(?i)(?<!\S)SignalChildrenProcesses[ \t]*=[ \t]*"?(\w*)')
_FALSE = ("no", "false", "down", "0")


def may_signal_every_process() -> bool:
    """Return False only if Slurm's configuration is known, and rules that out."""
    try:
        shown = subprocess.run(
            ["scontrol", "show", "config"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_SCONTROL_SECONDS,
            check=True,
        ).stdout
    except (OSError, subprocess.SubprocessError):  # as in a container without Slurm's commands
        return True
    if not re.search(rb"(?m)^ProctrackType\s*=\s*proctrack/cgroup\b", shown):
        return True
    # A job's variable names this node's file. `scontrol` names that of the controller's machine.
    printed = map(os.fsdecode, re.findall(rb"(?m)^SLURM_CONF *= *(.*\S)", shown))
    configs = (os.environ.get("SLURM_CONF", ""), *printed, *_DEFAULT_CONFIGS)
    config = next(filter(os.path.isfile, configs), None)
    return config is None or may_signal_children(Path(config).parent)


def may_signal_children(folder: Path) -> bool:
    """Return whether `cgroup.conf` in this folder sets the option, or cannot be read in full."""
    files = _existing(folder / "cgroup.conf")
    for file in files:  # the list grows during the loop
        try:
            content = file.read_bytes()
        except OSError:
            return True
        text = _COMMENT.sub("", os.fsdecode(content))
        text = re.sub(r"\\[ \t\r]*\n", "", text)  # a continued line
        if any(value.lower() not in _FALSE for value in _OPTION.findall(text)):
            return True
        for name in _INCLUDE.findall(text):
            # A relative name may start at either folder. A pattern, such as `%c`, finds no file.
            if not (included := _existing(folder / name, file.parent / name)):
                return True
            files += [path for path in included if path not in files]
    return False


def _existing(*paths: Path) -> list[Path]:
    """Return the real paths, so that a cycle of includes ends. A broken link counts as a file."""
    return [Path(os.path.realpath(path)) for path in paths if os.path.lexists(path)]
