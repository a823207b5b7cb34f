"""The documents about the agent itself: its probes and its settings."""

from typing import NotRequired, TypedDict


class Liveness(TypedDict):
    """`status` is `ok`, `late` or `no-nvml`."""

    status: str
    tick_age_seconds: NotRequired[float | None]
    reason: NotRequired[str]


class Readiness(TypedDict):
    """`status` is `ok`, `invalid-config`, `stale` or `gate-closed`."""

    status: str
    healthy: NotRequired[bool]
    stale: NotRequired[list[str]]
    reason: NotRequired[str]


class OrchestratorSettings(TypedDict):
    """Whether the control API is served over TCP."""

    enabled: bool
    has_token: bool
    allow_public: bool


class SwitchSetting(TypedDict):
    """Whether a collector is on, and where that is set."""

    value: bool
    source: str


class RateSources(TypedDict):
    """The prices, currency and carbon intensity that are set, by key."""

    own: dict[str, float | str]
    """By this node's flags, variables or file. They rank above the cluster's."""
    cluster: dict[str, float | str]


class AgentSettings(TypedDict):
    """The settings that are no secret. Only the socket shows the file and the overridden keys."""

    schema: str
    listen_address: str
    has_tls: bool
    orchestrator: OrchestratorSettings
    switches: dict[str, SwitchSetting]
    file: str | None
    overridden_keys: NotRequired[list[str]]
    rates: NotRequired[RateSources]
