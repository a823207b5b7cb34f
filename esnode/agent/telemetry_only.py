"""What the agent runs, and what it refuses, on Windows and macOS."""

from cluster.base import system
from esnode.config import Config, ConfigError

CONTROLLERS = frozenset({"conditions", "aiops", "history"})


def check_settings(config: Config) -> None:
    """Raise `ConfigError` for settings that ask for power control, jobs or cluster membership."""
    if system.IS_LINUX:
        return
    is_set = {
        "cluster_seeds": config.cluster_seeds,
        "cluster_advertise": config.cluster_advertise,
        "power_helper_socket": config.power_helper_socket,
        "power_limit_watts": config.power_limit_watts,
        "power_budget_racks": config.power_budget_racks,
        "efficiency_profile_path": config.efficiency_profile_path,
        "control_thermal": config.control_thermal == "enforce",
        "scheduler": config.scheduler != "none",
        "orchestrator.enabled": config.orchestrator_enabled,
        "hardware": config.hardware != "auto",
    }
    if names := [name for name, value in is_set.items() if value]:
        refusal = system.needs_linux("this configuration")
        raise ConfigError([f"{refusal}; remove {', '.join(names)} to serve only telemetry"])
