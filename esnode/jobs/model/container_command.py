"""Parses a `docker run` or `podman run` command line. No I/O.

A job's container wrappers run a copy of this file, so it may import only the standard library.

Sources: the reference pages of `docker container run` and `podman-run`.
"""

import csv
import re
from collections.abc import Collection, Iterator, Sequence
from itertools import dropwhile
from typing import NamedTuple

CDI_NVIDIA = "nvidia.com/gpu="
"""Begins the name of an NVIDIA GPU in the Container Device Interface."""
_GPU_REQUEST_KEYS = ("capabilities", "driver", "options")
_CLIENTS = ("docker", "podman", "podman-remote")
_CLIENT_VARIABLES = ("DOCKER_", "CONTAINER_", "CONTAINERS_", "XDG_", "SSL_CERT_")
_STARTS_CONTAINER = re.compile(r"\b(docker|podman)[ -]+(container +|compose +)?(run|start|up)\b")
"""Finds `docker run`, `podman compose up` and the like anywhere in a command line."""
_GPU_RUNTIMES = ("nvidia", "amd")
_GPU_DEVICES = (CDI_NVIDIA, "amd.com/gpu=", "/dev/kfd")
_CLIENT_SWITCHES = (
    "-D", "--debug", "--tls", "--tlsverify", "-r", "--remote", "--syslog", "--noout",
    "--transient-store",
)  # fmt: skip
_RUN_SWITCHES = (
    "-d", "--detach", "-i", "--interactive", "-t", "--tty", "-P", "--publish-all", "-q", "--quiet",
    "--rm", "--rmi", "--init", "--privileged", "--read-only", "--read-only-tmpfs", "--replace",
    "--no-healthcheck", "--no-hosts", "--no-hostname", "--oom-kill-disable", "--sig-proxy",
    "--disable-content-trust", "--use-api-socket", "--env-host", "--http-proxy", "--passwd",
    "--rootfs", "--tls-verify", "--unsetenv-all", "--help",
)  # fmt: skip
"""The options that take no value. Any other option takes one."""


class Option(NamedTuple):
    """One option of the client."""

    name: str
    value: str | None = None

    @property
    def requests_gpus(self) -> bool:
        """Whether the option asks for GPUs, through the engine, CDI or AMD's compute device."""
        is_device = self.name == "--device" and (self.value or "").startswith(_GPU_DEVICES)
        return is_device or self.name == "--gpus"

    @property
    def words(self) -> tuple[str, ...]:
        """The option as arguments."""
        if self.value is None:
            return (self.name,)
        is_switch = self.name in (*_RUN_SWITCHES, *_CLIENT_SWITCHES)
        return (f"{self.name}={self.value}",) if is_switch else (self.name, self.value)


class ContainerCommand(NamedTuple):
    """A command that runs one container."""

    client: tuple[str, ...]
    """The program, with any `env` in front of it and the options that select its engine."""
    options: tuple[Option, ...]
    image: str
    arguments: tuple[str, ...]

    @property
    def is_podman(self) -> bool:
        """Whether the client is Podman's."""
        return "podman" in next(filter(_is_client, self.client)).rpartition("/")[2]

    @property
    def requests_gpus(self) -> bool:
        """Whether the command asks the engine for GPUs of any vendor."""
        has_runtime = any(name in _GPU_RUNTIMES for name in self.values("--runtime"))
        return has_runtime or any(option.requests_gpus for option in self.options)

    def values(self, *names: str) -> list[str]:
        """Return the values of the options with these names."""
        return [option.value or "" for option in self.options if option.name in names]


def container_command(command: Sequence[str]) -> ContainerCommand | None:
    """Return the parsed command; None if it does not run a container."""
    return command_with_verb(command, "run")


def command_with_verb(command: Sequence[str], verb: str) -> ContainerCommand | None:
    """Parse `run` or `create`, which take the same options."""
    words = list(dropwhile(_is_prefix, command))
    if not words or not _is_client(words[0]):
        return None
    _, rest = _split_options(words[1:], _CLIENT_SWITCHES)
    client = tuple(command[: len(command) - len(rest)])
    if rest[:1] == ["container"]:
        rest = rest[1:]
    if rest[:1] != [verb]:
        return None
    options, rest = _split_options(rest[1:], _RUN_SWITCHES)
    if not rest:
        return None  # the client reports the missing image
    return ContainerCommand(
        client=client, options=tuple(options), image=rest[0], arguments=tuple(rest[1:])
    )


def gpu_request(command: ContainerCommand, option: Option, gpus: list[str]) -> list[Option]:
    """Return the options that replace a request for GPUs by one for these UUIDs."""
    if option.name == "--device":
        return [Option("--device", CDI_NVIDIA + gpu) for gpu in gpus]
    if command.is_podman:  # Podman's --gpus takes CDI names
        return [Option("--gpus", gpu) for gpu in gpus]
    # Docker parses the value as CSV: `"device=GPU-a,GPU-b","capabilities=compute"`.
    fields = next(csv.reader([" ".join((option.value or "").splitlines())]), [])
    other_fields = [field for field in fields if field.partition("=")[0] in _GPU_REQUEST_KEYS]
    quoted = (field.replace('"', '""') for field in (f"device={','.join(gpus)}", *other_fields))
    return [Option("--gpus", ",".join(f'"{field}"' for field in quoted))]


def hides_container(command: Sequence[str]) -> bool:
    """Whether the command starts a container through another program, such as a shell."""
    return container_command(command) is None and bool(_STARTS_CONTAINER.search(" ".join(command)))


def _is_client(word: str) -> bool:
    return word.rpartition("/")[2] in _CLIENTS


def _is_prefix(word: str) -> bool:
    """Whether the word belongs to an `env NAME=VALUE` or `sudo` in front of the client."""
    return word.rpartition("/")[2] in ("env", "sudo") or bool(re.match(r"\w+=", word))


def is_client_variable(name: str) -> bool:
    """Whether an environment variable is meant for the client, and not for the container."""
    return name == "PATH" or name.startswith(_CLIENT_VARIABLES) or name.upper().endswith("_PROXY")


def _split_options(
    words: Sequence[str], switches: Collection[str]
) -> tuple[list[Option], list[str]]:
    """Return the leading options, and the words after them."""
    options: list[Option] = []
    rest = list(words)
    while rest and rest[0].startswith("-") and rest[0] != "-":
        word = rest.pop(0)
        if word == "--":
            break
        for option in _options_in(word, switches):
            needs_value = option.value is None and option.name not in switches
            options.append(Option(option.name, rest.pop(0)) if needs_value and rest else option)
    return options, rest


def _options_in(word: str, switches: Collection[str]) -> Iterator[Option]:
    """Split a word such as `--name=a`, `-dit` or `-itp80:80`."""
    if word.startswith("--"):
        name, has_value, value = word.partition("=")
        yield Option(name, value if has_value else None)
        return
    for index, letter in enumerate(word[1:], start=2):
        name = f"-{letter}"
        rest = word[index:]
        if name in switches and not rest.startswith("="):
            # Here `rest` is the option's attached value, if it has one, as in `-p80:80`.
            yield Option(name)
        else:
            yield Option(name, rest.removeprefix("=") if rest else None)
            return
