"""`GET /v1/settings`: the collector switches, control exposure and rates in effect."""

from collections.abc import Callable
from pathlib import Path

from esnode.agent.api.web import App, Request
from esnode.config import LoadedConfig
from esnode.config.cluster_rates import own_rates
from esnode.config.load import FILE_NAME, SYSTEM_FILE
from esnode.config.metric_sets import SETS
from esnode.model.documents.agent import AgentSettings
from esnode.model.routes.node import SETTINGS


def add_settings_view(app: App, current: Callable[[], LoadedConfig], *, shows_file: bool) -> None:
    """Add the route. The path of the configuration file is for the control socket only."""

    @app.serve(SETTINGS)
    async def settings(request: Request) -> AgentSettings:
        loaded = current()
        config = loaded.config
        document: AgentSettings = {
            "schema": SETTINGS.schema,
            "listen_address": str(config.listen_address),
            "has_tls": config.tls_certificate_path is not None,
            "orchestrator": {
                "enabled": config.orchestrator_enabled,
                "has_token": bool(config.orchestrator_token),
                "allow_public": config.orchestrator_allow_public,
            },
            "switches": {
                key: {"value": getattr(config, key), "source": loaded.origins[key].source}
                for key in SETS["all"]
            },
            "file": str(_reloaded_file(loaded)) if shows_file else None,
            "rates": {"own": dict(own_rates(loaded)), "cluster": dict(loaded.cluster_rates)},
        }
        if shows_file:
            document["overridden_keys"] = [
                key
                for key, origin in loaded.origins.items()
                if origin.source in ("flag", "environment")
            ]
        return document


def _reloaded_file(loaded: LoadedConfig) -> Path:
    """Return the file that the next reload reads, which may not exist yet."""
    if loaded.file is not None:
        return loaded.file.absolute()
    return SYSTEM_FILE if Path.cwd() == Path("/") else Path.cwd() / FILE_NAME
