"""The structure of a profile file. Validates documents and generates the JSON Schema."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct, field

from esnode.control.policy.conditions import Target

POLICIES_MAX = 64
Name = Annotated[str, Meta(min_length=1, max_length=100)]
Text = Annotated[str, Meta(max_length=1000)]
Quantity = str | float | None
Matchers = dict[str, str | float | bool]
ActionType = Literal[
    "throttle_power",
    "lock_clock",
    "alert",
    "migrate",
    "migrate_pod",
    "kill_process",
    "optimize_power",
]


class Parameters(Struct, kw_only=True):
    """Parameters of an action."""

    limit_watts: Annotated[Quantity, Meta(description="throttle_power: a fixed limit.")] = None
    limit: Annotated[Quantity, Meta(description="Same as limit_watts.")] = None
    step_watts: Annotated[Quantity, Meta(description="throttle_power: one reduction.")] = None
    min_watts: Annotated[Quantity, Meta(description="The lowest limit to step down to.")] = None
    frequency_mhz: Annotated[Quantity, Meta(description="lock_clock: highest SM clock.")] = None
    message: Annotated[Text | None, Meta(description="alert: the summary.")] = None
    channel: Annotated[Name | None, Meta(description="alert: a label for routing.")] = None
    grace_period_seconds: Annotated[Quantity, Meta(description="Delay before SIGKILL.")] = None
    node_condition: Annotated[Name | None, Meta(description="migrate_pod: the reason.")] = None
    max_slowdown: Annotated[Quantity, Meta(description="optimize_power: e.g. 5%.")] = None
    window: Annotated[Quantity, Meta(description="optimize_power: one measurement.")] = None


class Action(Parameters, kw_only=True):
    """The response to a violation. Parameters may also be written beside `type`."""

    type: ActionType
    parameters: Parameters = field(default_factory=Parameters)


class Policy(Struct, kw_only=True):
    """A condition and an action. Power and clock actions without a condition always apply."""

    name: Name
    description: str = ""
    target: Target | None = None
    condition: Annotated[Text | None, Meta(description='True when violated: "> 80".')] = None
    duration: Annotated[Quantity, Meta(description="How long a violation must last.")] = None
    hysteresis: Annotated[Quantity, Meta(description="Recovery needed to clear.")] = None
    severity: Literal["info", "warning", "critical"] = "warning"
    action: Action


class Selectors(Struct, kw_only=True, forbid_unknown_fields=True):
    """Restricts the profile to GPUs that match every entry."""

    match_tags: Matchers = field(default_factory=dict)
    match_labels: Matchers = field(default_factory=dict)
    camel_tags: Matchers = field(default_factory=dict, name="matchTags")
    camel_labels: Matchers = field(default_factory=dict, name="matchLabels")


class Metadata(Struct, kw_only=True):
    """Identifies the profile. Applying a profile replaces the one with the same name."""

    name: Name
    version: Name | float = ""
    description: str = ""


class EfficiencyProfile(Struct, kw_only=True):
    """An esnode efficiency profile."""

    api_version: str = field(name="apiVersion")
    kind: str
    metadata: Metadata
    selectors: Selectors = field(default_factory=Selectors)
    policies: Annotated[list[Policy], Meta(max_length=POLICIES_MAX)]


def json_schema() -> dict[str, Any]:
    """Return the JSON Schema for editors."""
    dialect = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
    return dialect | msgspec.json.schema(EfficiencyProfile)
