"""Rewrites a container command so that the job can find its container, on the job's GPUs.

The job's command is `docker run ...` or `podman run ...`. The rewritten command gives the container
a known name and labels, passes the job's variables in, and replaces any request for GPUs with the
GPUs that the job was allocated. The *client* is the `docker` or `podman` program.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping

from esnode.jobs.model.container_command import (
    ContainerCommand,
    Option,
    gpu_request,
    is_client_variable,
)
from esnode.jobs.model.gpu_options import GPU_VARIABLES
from esnode.jobs.model.job import Job
from esnode.jobs.process.gpu_environment import NO_PREALLOCATION, from_zero

JOB_LABEL = "io.esnode.job"
AGENT_LABEL = "io.esnode.agent"
_DROPPED = ("-d", "--detach", "-i", "--interactive", "--restart", "--name")
"""The client must stay attached, has no input, and only the job's owner may restart it."""
_JOB_VARIABLES = ("ESNODE_JOB_ID", "ESNODE_JOB_NAME", "ESNODE_JOB_ATTEMPT", "ESNODE_JOB_CPUS")
_NO_AGENT = "container"
"""The value of `ESNODE_JOB_AGENT` inside a container.

It is no agent's ID, so the agent's search for leftover processes skips the container, which is
stopped through its engine instead.
"""
_DEVICES = {"ROCR_VISIBLE_DEVICES": ("/dev/kfd", "/dev/dri"), "ZE_AFFINITY_MASK": ("/dev/dri",)}
"""For AMD and Intel, the container gets all devices, and this variable selects the job's."""
_WSL_DEVICE = "/dev/dxg"
_NVIDIA_UUID = re.compile(r"(GPU|MIG)-[0-9a-f]+-.+")


def container_name(command: ContainerCommand, job: Job) -> str:
    """Return the user's name for the container, or one from the job's id."""
    names = [name for name in command.values("--name") if name]
    return (names[-1] if names else f"esnode-{job.id}").removeprefix("/")


def nvidia_uuids(gpus: Iterable[str]) -> list[str]:
    """Return those of a job's GPUs that an engine can select by their UUID."""
    return [gpu for gpu in gpus if _NVIDIA_UUID.fullmatch(gpu)]


def run_arguments(
    command: ContainerCommand,
    job: Job,
    environment: Mapping[str, str],
    *,
    prefers_uuids: bool = False,
) -> list[str]:
    """Return the command that the supervisor runs. `environment` is the job's."""
    assert job.spec is not None
    gpus = nvidia_uuids(job.gpus)
    options = [Option("--name", container_name(command, job))]
    if not job.spec.is_interactive:
        options.append(Option("--env", f"PYTHONUNBUFFERED={environment['PYTHONUNBUFFERED']}"))
    elif set(command.values("-i", "--interactive")) - {"false"}:
        options.append(Option("--interactive"))
    # Without a value, which would show in the process list.
    names = (name for name, _ in job.spec.environment if not is_client_variable(name))
    options += [Option("--env", name) for name in names if name in environment]
    if job.spec.memory_bytes and not command.values("-m", "--memory"):
        options.append(Option("--memory", str(job.spec.memory_bytes)))
        if not command.values("--memory-swap"):  # the default allows as much swap again
            options.append(Option("--memory-swap", str(job.spec.memory_bytes)))
    options += _users_options(command, gpus, environment)
    # The last value wins, so the user cannot override these.
    if job.spec.restart_policy != "never":
        options.append(Option("--rm"))  # the next start needs the name
    options += [
        Option("--label", f"{JOB_LABEL}={job.id}"),
        Option("--label", f"{AGENT_LABEL}={environment['ESNODE_JOB_AGENT']}"),
    ]
    variables = _variables(command, gpus, environment)
    if gpus and prefers_uuids and not _needs_indexes(command, environment):
        variables["CUDA_VISIBLE_DEVICES"] = ",".join(gpus)
    if job.shares_gpu:
        variables |= NO_PREALLOCATION
    options += [Option("--env", f"{name}={value}") for name, value in variables.items()]
    words = [word for option in options for word in option.words]
    return [*command.client, "run", *words, command.image, *command.arguments]


def _users_options(
    command: ContainerCommand, gpus: list[str], environment: Mapping[str, str]
) -> Iterator[Option]:
    """Yield the user's options, with every request for GPUs replaced by the job's."""
    # `devices` are the device files to pass in, for a vendor whose GPUs are given to a container
    # that way.
    devices = next((paths for name, paths in _DEVICES.items() if name in environment), ())
    replaced: set[str] = set()
    for option in command.options:
        if option.name in _DROPPED or (devices and _is_render_node(option)):
            continue
        if not option.requests_gpus:
            yield option
        elif gpus and option.name not in replaced:
            replaced.add(option.name)
            yield from gpu_request(command, option, gpus)
    if command.requests_gpus or any(map(_is_render_node, command.options)):
        yield from (Option("--device", path) for path in devices)


def _is_render_node(option: Option) -> bool:
    return option.name == "--device" and (option.value or "").startswith("/dev/dri")


def _variables(
    command: ContainerCommand, gpus: list[str], environment: Mapping[str, str]
) -> dict[str, str]:
    names = (*_JOB_VARIABLES, *GPU_VARIABLES)
    variables = {name: environment[name] for name in names if name in environment}
    variables["ESNODE_JOB_AGENT"] = _NO_AGENT
    variables["NVIDIA_VISIBLE_DEVICES"] = ",".join(gpus) or "void"
    if "amd" in command.values("--runtime"):
        variables["AMD_VISIBLE_DEVICES"] = "all" if "ROCR_VISIBLE_DEVICES" in variables else "void"
    if gpus:
        variables["CUDA_VISIBLE_DEVICES"] = _cuda_devices(command, gpus, variables)
    return variables


def _needs_indexes(command: ContainerCommand, environment: Mapping[str, str]) -> bool:
    """Whether the job itself has indexes, or the image is of vLLM, which may reject UUIDs."""
    return "CUDA_DEVICE_ORDER" in environment or "vllm" in command.image


def _cuda_devices(command: ContainerCommand, gpus: list[str], variables: dict[str, str]) -> str:
    """Return indexes if it is known which GPUs the container counts, and otherwise UUIDs."""
    uuids = ",".join(gpus)
    if set(command.values("--privileged")) - {"false"} or os.path.exists(_WSL_DEVICE):
        return variables["CUDA_VISIBLE_DEVICES"]  # the container has every GPU of the host
    mounts = command.values("-v", "--volume", "--device")
    # A mount of /dev or of /dev/nvidiaN may give the container further GPUs.
    has_others = any(re.match(r"/dev/?(:|$)|/dev/nvidia\d", mount) for mount in mounts)
    return from_zero(uuids) if command.requests_gpus and not has_others else uuids
