"""Runs a script's `docker run` on the job's GPUs.

The arguments are `UUIDS INDEXES CLIENT...`. `wrappers` copies this file and `container_command`
into the job's directory, so this file may import no other module of esnode.

`all`, a count and indexes then refer to the job's GPUs. INDEXES is the job's
`CUDA_VISIBLE_DEVICES`. Exit codes: the client's, or 125 for a GPU that the job does not have.
"""

import os
import re
import signal
import sys
from collections.abc import Sequence
from typing import NoReturn

from esnode.jobs.model.container_command import (
    CDI_NVIDIA,
    ContainerCommand,
    Option,
    command_with_verb,
    gpu_request,
)

EXIT_REFUSED = 125
"""Docker's code for its own errors."""
_LIST = r"(all|\d{1,4}(?:,\d{1,4})*)(?![\w:-])"
"""Matches `all` or indexes, but not a UUID or a MIG device such as `0:1`."""
_COUNT = re.compile(r"(?:^|count=)(all|-1|\d{1,4})(?:$|[,\"])")


class NotOwnGpu(Exception):
    """A request names more GPUs than the job has, or others."""


def on_job_gpus(words: Sequence[str], uuids: list[str], indexes: list[str]) -> list[str]:
    """Return a client's command with UUIDs in its requests for GPUs. Raises `NotOwnGpu`."""
    for verb in ("run", "create"):
        if command := command_with_verb(words, verb):
            options = _translated_options(command, uuids, indexes)
            return [*command.client, verb, *options, command.image, *command.arguments]
    return list(words)


def _translated_options(
    command: ContainerCommand, uuids: list[str], indexes: list[str]
) -> list[str]:
    def select(text: str) -> list[str]:
        return uuids if text == "all" else [_uuid(one, uuids, indexes) for one in text.split(",")]

    options: list[Option] = []
    has_all = False
    for option in command.options:
        value = _with_value(option)
        is_variable = option.name in ("-e", "--env")
        if option.name == "--gpus" and (match := re.search(f"device={_LIST}", value)):
            options += gpu_request(command, option, select(match[1]))
        elif option.name == "--gpus" and (match := _COUNT.search(value)):
            has_all = match[1] in ("all", "-1")
            if command.is_podman and not has_all:  # Podman reads a number as an index
                chosen = select(match[1])
            else:
                chosen = _first(uuids, len(uuids) if has_all else int(match[1]))
            options += gpu_request(command, option, chosen) if chosen else [option]
        elif option.name == "--device" and (match := re.match(CDI_NVIDIA + _LIST, value)):
            has_all = match[1] == "all"
            options += gpu_request(command, option, select(match[1]))
        elif is_variable and (match := re.match(f"(NVIDIA_VISIBLE_DEVICES=){_LIST}", value)):
            has_all = match[2] == "all"
            options.append(Option(option.name, match[1] + ",".join(select(match[2]))))
        else:
            options.append(option)
    if has_all:
        options = [_renumbered(option, indexes) for option in options]
    return [word for option in options for word in option.words]


def _with_value(option: Option) -> str:
    """Return an option's value. `-e NAME` takes the variable's value from the environment."""
    value = option.value or ""
    is_bare = option.name in ("-e", "--env") and value in os.environ
    return f"{value}={os.environ[value]}" if is_bare else value


def _first(uuids: list[str], count: int) -> list[str]:
    if count > len(uuids):
        raise NotOwnGpu(f"the container asks for {count} GPUs, but the job has {len(uuids)}")
    return uuids[:count]


def _uuid(index: str, uuids: list[str], indexes: list[str]) -> str:
    """Read an index as one of the job's own, or else as a position, if that cannot be confused."""
    positions = [str(position) for position in range(len(uuids))]
    names = indexes if index in indexes or set(indexes) & set(positions) else positions
    if index not in names or names.index(index) >= len(uuids):
        raise NotOwnGpu(f"the container asks for GPU {index}, but the job has {','.join(indexes)}")
    return uuids[names.index(index)]


def _renumbered(option: Option, indexes: list[str]) -> Option:
    """A container that has all of the job's GPUs counts them from 0."""
    name, _, value = _with_value(option).partition("=")
    is_selection = option.name in ("-e", "--env") and name == "CUDA_VISIBLE_DEVICES"
    if not is_selection or not set(value.split(",")) <= set(indexes):
        return option
    positions = (str(indexes.index(index)) for index in value.split(","))
    return Option(option.name, f"{name}={','.join(positions)}")


def main(uuids: str, indexes: str, *words: str) -> NoReturn:
    """Replace this process with the client."""
    try:
        command = on_job_gpus(words, uuids.split(","), indexes.split(","))
    except NotOwnGpu as error:
        sys.stderr.write(f"esnode: {error}. Use $CUDA_VISIBLE_DEVICES, or raise --gpus.\n")
        sys.exit(EXIT_REFUSED)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and exec would keep that
    os.execv(command[0], command)


if __name__ == "__main__":
    main(*sys.argv[1:])
