"""What `power status` and `report` predict for a rack in shadow mode."""

from typing import NotRequired, TypedDict

from esnode.model.documents.power import DomainStatus


class SiteLimitEffect(TypedDict):
    """The slowdowns of a rack whose GPUs the site has limited, relative to no limits at all."""

    nodes: list[str]
    kept_slowdown_ratio: float | None
    lifted_slowdown_ratio: float | None
    present_slowdown_ratio: float | None
    lifted_gain_points: float | None
    """As `gain_points`, with the site's limits lifted."""


class BudgetEffect(TypedDict):
    """What a budget would cost and gain. The figures are null without GPU work."""

    slowdown_ratio: float | None
    """Relative to the speed under the site's own GPU limits, as are the next two."""
    static_slowdown_ratio: float | None
    tuned_static_slowdown_ratio: float | None
    gained_ratio: float | None
    """The speed divided by that under static equal caps, minus 1."""
    site_limits: SiteLimitEffect | None
    total_slowdown_ratio: float | None
    """Relative to no limits at all, as in previews and metrics, and as is the next."""
    best_fixed_slowdown_ratio: float | None
    gain_points: float | None
    """Over the best fixed limits, in percent of the uncapped speed."""
    warnings: NotRequired[list[str]]
    """What else sets the limits now, such as a freeze or unequal priorities."""


class ShadowPrediction(BudgetEffect):
    """The effect on the present load."""

    assumed_nodes: list[str]
    """The nodes that could not be read, and count as average."""


class PredictedDomainStatus(DomainStatus):
    """A domain in the output of `power status`, if some of its nodes are in shadow mode."""

    prediction: ShadowPrediction
