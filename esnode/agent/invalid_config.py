"""Keeps a node within its power budget although its configuration is invalid.

An agent that exited would leave the GPUs at their default limits after a reboot. A node with a
*budget marker* therefore runs with its last valid configuration. If none is stored, it holds the
lowest limits. It then opens no port, because the invalid file may be what restricts that port.
"""

import signal
from collections.abc import Callable, Mapping
from pathlib import Path

import structlog
import trio

from cluster.base import system
from cluster.base.structs import replace
from esnode.agent.assembly.power import make_marker, make_power_controller
from esnode.agent.config_keeper import StoredConfig, config_path, without_token
from esnode.agent.readiness import SystemdReadiness
from esnode.base import log as log_setup
from esnode.base.gate_socket import serve_gate_reason
from esnode.base.signals import HANDLED_SIGNALS
from esnode.base.state_dir import StateDirectory, StateUnusable
from esnode.base.state_file import StateFile
from esnode.config import Config, ConfigError, LoadedConfig
from esnode.config.load import Origin, load, state_directory
from esnode.telemetry.registry import Hardware

log = structlog.get_logger("esnode")


def protect_budget(
    error: ConfigError,
    valid_part: LoadedConfig,
    environment: Mapping[str, str],
    run_agent: Callable[[LoadedConfig], None],
) -> None:
    """Run until the agent is told to stop, or raise `error` if no budget relies on this node."""
    if not system.IS_LINUX:
        raise error
    folder = state_directory(valid_part.config, environment)
    stored = last_valid_config(folder, error)
    config = (stored or valid_part).config
    marker = make_marker(Hardware(config, environment), folder, environment)
    trio.run(marker.load)
    if not marker.exists:
        raise error
    log_setup.configure(config.log_level, is_json=config.log_format == "json")
    for problem in error.problems:
        log.error("config_invalid", problem=problem)
    if stored is not None:
        try:
            return run_agent(stored)
        except ConfigError as refusal:  # what those settings need is gone
            log.error("last_valid_config_unusable", problem=str(refusal))
    reason = f"the configuration is invalid: {error}. Correct it, and restart the agent"
    return trio.run(_hold_lowest_limits, config, folder, environment, reason)


def last_valid_config(folder: Path, error: ConfigError) -> LoadedConfig | None:
    """Load the stored settings, with the problems of `error`; None if none are usable."""
    path = config_path(folder)
    written = trio.run(StateFile(path, StoredConfig).load).written
    if written is None:
        return None
    flags = without_token(written) | {"state_dir": str(folder)}  # 0.12.0 stored the token
    try:
        loaded = load(flags=flags, environment={}, file=None)
    except ConfigError:  # another release has stored it
        return None
    origins = {
        name: origin if origin.source == "default" else Origin(source="file", where=str(path))
        for name, origin in loaded.origins.items()
    }
    return replace(loaded, origins=origins, problems=error.problems)


async def _hold_lowest_limits(
    config: Config, folder: Path, environment: Mapping[str, str], reason: str
) -> None:
    try:
        state = StateDirectory(folder)
    except StateUnusable:
        state = None
    hardware = Hardware(config, environment)
    power = make_power_controller(
        config,
        hardware,
        folder,
        lambda line: log.warning("power", detail=line),
        environment=environment,
    )
    with trio.open_signal_receiver(*HANDLED_SIGNALS) as received:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(power.run_failing_closed, reason, state is not None)
            nursery.start_soon(serve_gate_reason, folder, lambda: reason)
            SystemdReadiness().started()
            async for number in received:
                if number not in (signal.SIGHUP, signal.SIGUSR2):
                    break
            nursery.cancel_scope.cancel()
