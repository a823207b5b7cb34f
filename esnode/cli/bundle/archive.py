"""Selects, redacts and writes the files of a bundle, for `esnode diagnostics --bundle`.

A bundle is an archive of raw readings that an operator attaches to a bug report. It leaves the
site, so it includes only what the lists below allow, and all of it passes through `Redactor`.
"""

import io
import json
import platform
import re
import tarfile
from collections.abc import Mapping
from pathlib import Path

import msgspec

from cluster.base import system
from esnode import __version__
from esnode.base.clock import unix_seconds
from esnode.cli.bundle.raw_sources import read_raw_sources
from esnode.cli.bundle.redaction import Redactor
from esnode.client import (
    AgentEndpoint,
    AgentRefused,
    AgentUnreachable,
    fetch_status,
    request_document,
    url_endpoint,
)
from esnode.config import KEYS, Config
from esnode.config.meters import parse_meters
from esnode.config.values import MASK
from esnode.model.readings.sample import Reading
from esnode.model.routes.power import NODE_POWER

# The allowed parts of the collectors' readings, of the agent's status, and of a meter's settings.
HARDWARE_READINGS = (
    "sources", "cpu", "memory", "numa", "power", "ipmi", "chassis", "hardware", "rdma", "gpu",
    "gpus", "gpu_details",
)  # fmt: skip
AGENT_STATUS = ("agent_version", "sources", "absent", "node_power", "cpu_package_power_watts")
AGENT_GPU_STATUS = (
    "uuid", "name", "up", "reason", "age_seconds", "util_percent", "power_watts",
    "power_average_watts", "power_instant_watts", "scope_power_watts", "power_limit",
)  # fmt: skip
METER_SETTINGS = (
    "id", "protocol", "role", "rack", "is_enabled", "interval_seconds", "timeout_seconds",
    "max_age_seconds", "max_watts", "points", "preset", "version", "auth_protocol",
    "priv_protocol", "slave_id", "is_holding", "is_low_word_first", "timestamp_path",
)  # fmt: skip
_SECRET_PARAMETER = re.compile(r"pass|community|token|secret|key")


def collect(
    config: Config, checks: object, reading: Reading, agent_url: str | AgentEndpoint | None
) -> dict[str, object]:
    """Return the redacted content of each file: text for ``.txt``, a document for ``.json``."""
    redactor = Redactor()
    files = {
        "manifest.json": {
            "schema": "esnode.bundle/1",
            "esnode_version": __version__,
            "python": platform.python_version(),
            "platform": platform.platform(),
            "is_root": system.user_id() == 0,
            "created_unix_seconds": int(unix_seconds()),
        },
        "checks.json": checks,
        "config.json": _settings(config, redactor),
        "meters.json": _meter_settings(config),
        "readings.json": {
            part: msgspec.to_builtins(getattr(reading, part), enc_hook=str)
            for part in HARDWARE_READINGS
        },
        "agent.json": _agent_state(agent_url),
        **read_raw_sources(config),
    }
    for name in (platform.node(), platform.node().partition(".")[0]):
        redactor.hide("host", name)
    redactor.learn(files)
    return {name: redactor.redact(content) for name, content in files.items()}


def write_archive(path: Path, files: Mapping[str, object]) -> None:
    """Create a private .tar.gz file. On `OSError`, no file is replaced or left behind."""
    descriptor = system.create_file(path, 0o600)
    try:
        with open(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
            for name, content in files.items():
                text = json.dumps(content, indent=2) + "\n" if name.endswith(".json") else content
                data = str(text).encode(errors="backslashreplace")
                member = tarfile.TarInfo(f"esnode-bundle/{name}")
                member.size = len(data)
                member.mtime = int(unix_seconds())
                archive.addfile(member, io.BytesIO(data))
    except BaseException:
        path.unlink()
        raise


def _settings(config: Config, redactor: Redactor) -> dict[str, object]:
    """Return the changed settings. Free text is masked, and secrets are hidden in all files."""
    changed: dict[str, object] = {}
    for key in KEYS.values():
        if (value := getattr(config, key.attribute)) != key.default:
            is_choice = key.name == "hardware" or value in key.metavar.split("|")
            changed[key.name] = value if is_choice or isinstance(value, int | float) else MASK
            if key.is_secret and isinstance(value, str):
                redactor.hide("secret", value)
    for table in config.drivers:
        _hide_meter(table, redactor)
    return changed


def _meter_settings(config: Config) -> dict[str, object]:
    """Return what each meter reads and how it is scaled, without its target and credentials."""
    specs, invalid = parse_meters(config.drivers)
    tables = [fields | fields["options"] for fields in msgspec.to_builtins(specs)]
    return {
        "valid": [_select(table, METER_SETTINGS) for table in tables],
        "invalid": [table.name for table in invalid],
    }


def _select(document: Mapping[str, object], keys: tuple[str, ...]) -> dict[str, object]:
    return {key: document[key] for key in keys if key in document}


def _hide_meter(table: Mapping[str, object], redactor: Redactor) -> None:
    for name, value in table.items():
        if isinstance(value, Mapping):
            _hide_meter(value, redactor)
        elif name == "target":
            # Reduce a target such as https://user@pdu1:443/path to its host, pdu1.
            redactor.hide("host", re.sub(r".*(//|@)|(:\d+)?(/.*)?$", "", str(value)))
        elif _SECRET_PARAMETER.search(name):
            redactor.hide("secret", str(value))


def _agent_state(agent: str | AgentEndpoint | None) -> object:
    """Return the agent's own view, which differs from ours if it has fewer privileges."""
    if agent is None:
        return {"unavailable": "no agent was found"}
    endpoint = url_endpoint(agent) if isinstance(agent, str) else agent
    try:
        status = fetch_status(endpoint)
        power = request_document(endpoint, "/v1/power", schema=NODE_POWER.schema)
    except (AgentRefused, AgentUnreachable) as error:
        return {"unavailable": str(error)}
    gpus = [_select(gpu, AGENT_GPU_STATUS) for gpu in status.get("gpus") or ()]
    return _select(status, AGENT_STATUS) | {"gpus": gpus, "power": power}
