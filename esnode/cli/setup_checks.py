"""Warnings of the set-up commands, about steps that succeed now and would fail later.

They do not refuse, because the missing part may be the administrator's next step, or the file may
be meant for another machine. No check contacts another host.
"""

import contextlib
import errno
import ipaddress
import os
import re
import shutil
import socket
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from cluster.base import system
from esnode.cli.shared.text import echo
from esnode.config.keys import KEYS, Config
from esnode.config.load import SYSTEM_FILE
from esnode.config.values import Address

SERVICE_UNITS = tuple(
    Path(folder, "esnode.service")
    for folder in (
        "/etc/systemd/system",
        "/usr/local/lib/systemd/system",
        "/usr/lib/systemd/system",
    )
)
_SERVICE_VARIABLES = ("ESNODE_STATE_DIR", "ESNODE_POWER_HELPER_SOCKET")
"""The shipped unit sets these."""
_INPUT_FILES = ("tls_certificate_path", "tls_key_path", "efficiency_profile_path")
_INPUT_FOLDERS = ("textfile_dir", "gpu_job_mapping_dir", "slurm_bin_path")
_METRICS_PORT = 9100


def warn(problems: Iterable[str]) -> None:
    """Print each problem to standard error."""
    for problem in problems:
        echo(f"esnode: warning: {problem}", err=True)


def _has_service() -> bool:
    return any(map(os.path.exists, SERVICE_UNITS))


def file_problems(file: Path, names: Collection[str], *, is_named: bool) -> Iterator[str]:
    """Say why an edit of these settings would not reach the agent."""
    is_system = file.resolve() == SYSTEM_FILE.resolve()
    if not is_system and not is_named and set(names) != {"socket"} and _has_service():
        yield (
            f"the esnode service reads {SYSTEM_FILE}, and not this file. To change the service, "
            f"run the command as root with --config {SYSTEM_FILE}"
        )
    sources = dict.fromkeys(os.environ, "in this shell")
    if is_system and _has_service():
        sources |= dict.fromkeys(_SERVICE_VARIABLES, "in esnode.service")
        environment_file = SYSTEM_FILE.with_name("esnode.env")
        with contextlib.suppress(OSError):
            text = environment_file.read_text(errors="replace")
            sources |= dict.fromkeys(re.findall(r"(?m)^\s*(\w+)=", text), f"in {environment_file}")
    for name in names:
        for variable in (KEYS[name].environment, *KEYS[name].environment_aliases):
            if variable in sources:
                yield f"{name}: {variable} is set {sources[variable]}, and overrides the file"


def setting_problems(config: Config, names: Collection[str]) -> Iterator[str]:
    """Say which of these settings do not fit this machine."""
    for name in names:
        value = getattr(config, KEYS[name].attribute)
        if isinstance(value, Address):
            yield from _address_problems(name, value)
        elif value and name in (*_INPUT_FILES, *_INPUT_FOLDERS, "state_dir"):
            yield from _path_problems(name, value)
    if "cluster_seeds" in names:
        from esnode.config.seeds import check_seeds

        _, warnings = check_seeds(config.cluster_seeds)
        yield from warnings
    if "orchestrator.user" in names and (user := config.orchestrator_user) and not _is_user(user):
        yield f"orchestrator.user: this machine has no user {user!r}"
    is_slurm_set = config.scheduler == "slurm" and not {"scheduler", "slurm_bin_path"}.isdisjoint(
        names
    )
    if is_slurm_set and not shutil.which("squeue", path=config.slurm_bin_path):
        yield "scheduler: squeue was not found; set slurm_bin_path to the directory that holds it"


def _path_problems(name: str, path: str) -> Iterator[str]:
    if not os.path.isabs(path):
        yield f"{name}: {path} depends on the agent's working directory; write the full path"
    elif name in _INPUT_FILES and not os.path.isfile(path):
        yield f"{name}: no file {path} was found"
    elif name in _INPUT_FOLDERS and not os.path.isdir(path):
        yield f"{name}: no directory {path} was found"


def _is_user(name: str) -> bool:
    try:
        system.find_user(int(name) if name.isdecimal() else name)
    except KeyError, ValueError, OverflowError:
        return False
    return True


def _address_problems(name: str, address: Address) -> Iterator[str]:
    """Check a literal address, with a socket that never listens."""
    try:
        is_version_6 = ipaddress.ip_address(address.host).version == 6
    except ValueError:
        return  # a name may resolve only once the agent runs
    try:
        with socket.socket(socket.AF_INET6 if is_version_6 else socket.AF_INET) as probe:
            probe.bind((address.host, 0))
    except OSError as error:
        if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            yield f"{name}: {address.host} is not an address of this machine; 0.0.0.0 means all"


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def member_problems(config: Config, rack: str, seeds: Sequence[str] = ()) -> Iterator[str]:
    """Say what would keep this machine from working as a member of a rack."""
    if config.power_budget_racks and rack not in config.power_budget_racks:
        racks = ",".join((*config.power_budget_racks, rack))
        yield (
            f"power_budget_racks does not name this node's rack, {rack}. Run "
            f"`esnode config set power_budget_racks={racks}`, and restart the agent"
        )
    is_remote_cluster = any(not _is_loopback(seed.rpartition(":")[0]) for seed in seeds)
    if is_remote_cluster and _is_loopback(config.cluster_bind.host):
        yield (
            f"cluster_bind is {config.cluster_bind}, which other machines cannot reach. Run "
            "`esnode config unset cluster_bind`, and restart the agent"
        )


def stopped_agent_problems(config: Config, folder: Path) -> Iterator[str]:
    """Say why an identity that was saved in this state directory may never be used."""
    from esnode.config.load import SYSTEM_STATE_DIR
    from esnode.power.rack.mounts import ephemeral_reason

    if config.state_dir is None and folder != SYSTEM_STATE_DIR and _has_service():
        yield (
            f"the node's key is in {folder}, but the esnode service uses {SYSTEM_STATE_DIR}. "
            "To enrol the service, start it and run the command as root"
        )
    elif config.hardware == "auto" and _has_service() and (reason := ephemeral_reason(folder)):
        yield f"{reason}, so the node would lose its key, and cannot enforce a power budget"


def invite_problems(rack: str, known_racks: Collection[str], seeds: Sequence[str]) -> Iterator[str]:
    """Point out a rack or a seed that is probably mistyped."""
    if rack not in known_racks:
        for known in known_racks:
            if _rack_key(known) == _rack_key(rack):
                yield (
                    f"{rack} would be a new rack beside {known}, outside that rack's power "
                    f"budget. If you meant {known}, create another invite"
                )
    for seed in seeds:
        if seed.endswith(f":{_METRICS_PORT}"):
            yield f"--seed {seed} has the port of the metrics; the default cluster port is 7947"


def _rack_key(rack: str) -> str:
    """Give r1, r01, rack-1 and 01 the same key."""
    parts = re.findall(r"\d+|[a-z]+", re.sub(r"^r(?:ack)?(?=[-_.]?\d)", "", rack.lower()))
    return "-".join(part.lstrip("0") for part in parts)
