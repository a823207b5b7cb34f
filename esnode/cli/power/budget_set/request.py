"""Reads the options of `esnode power budget set`. Nothing here contacts an agent."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

from esnode.base.inputs.errors import BadValue
from esnode.cli.power.client import watts_option
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.power.budgets.breakers import read_breaker
from esnode.power.wiring.ratings import Rating
from esnode.power.wiring.table import StatedWiring, read_cabling
from esnode.sdk.power.breakers import rating_of_wiring


class RequestedSetting(NamedTuple):
    """The watts that the options ask for, under one rating."""

    rating: Rating | None
    watts: int
    peak_watts: int | Literal["breaker"] | None
    """`breaker` leaves the peak to the planner, which knows the recorded breaker."""
    fallback_watts: int | Literal["none"] | None


@dataclass(frozen=True, kw_only=True)
class BudgetRequest:
    """What the operator asks for. Watts stay text, because their defaults depend on the rating."""

    rack: str
    wiring: StatedWiring | None
    watts: str | None
    peak: str | None
    fallback: str | None
    feeds: str | None
    racks: str | None
    if_changed: bool
    keep_cut: bool
    min_nodes: int

    def stated_setting(self) -> RequestedSetting:
        """Return the setting under the breaker in the options, if there is one."""
        rating = rating_of_wiring(self.rack, self.wiring.wiring) if self.wiring else None
        return self.setting_under(rating)

    def setting_under(self, rating: Rating | None) -> RequestedSetting:
        """Return the setting, or exit if this rating does not allow it."""
        has_feeds = bool(self.feeds)
        watts = _read_budget(self.watts, rating, has_feeds=has_feeds)
        peak_watts = _read_peak(self.peak, rating, watts, has_feeds=has_feeds)
        if has_feeds and not (self.fallback or self.watts or self.peak):
            fail(
                "--feeds needs the higher budget: pass WATTS, up to the breaker's full rating",
                code=EXIT_USAGE,
            )
        return RequestedSetting(rating, watts, peak_watts, _read_fallback(self.fallback))


def read_wiring(
    watts: str | None,
    breaker_options: tuple[str | None, ...],
    cabling_options: dict[str, str | None],
    *,
    is_spread: bool,
) -> StatedWiring | None:
    """Parse the options of the breaker, and those named like keys of the site file."""
    amps, volts, phases, *factors = breaker_options
    values = {key: text for key, text in cabling_options.items() if text is not None}
    if is_spread and phases != "3":
        fail("--spread needs --breaker with --phases 3", code=EXIT_USAGE)
    if watts is not None and all(option is None for option in breaker_options):
        if values:
            fail(f"--{min(values)} needs --breaker with --volts and --phases", code=EXIT_USAGE)
        return None
    if amps is None or volts is None or phases is None:
        fail(
            "pass either WATTS, or --breaker with --volts and --phases, or both, e.g. `48kW` or "
            "`--breaker 60A --volts 208 --phases 3`",
            code=EXIT_USAGE,
        )
    if is_spread and "cords" in values:
        fail("pass either --spread or --cords", code=EXIT_USAGE)
    if "pdus" in values and "cords" not in values:
        fail("--pdus needs --cords, such as --cords 3+3", code=EXIT_USAGE)
    breaker = read_breaker(amps, volts, int(phases), *factors)
    try:
        stated = read_cabling(breaker, values | ({"phases": "spread"} if is_spread else {}))
    except BadValue as error:
        fail(str(error), code=EXIT_USAGE)
    return stated


def _read_budget(watts: str | None, rating: Rating | None, *, has_feeds: bool) -> int:
    """Return WATTS, which defaults to the continuous rating. The fallback's plan checks feeds."""
    if rating is not None and watts is None:
        return rating.continuous_watts
    budget_watts = watts_option("WATTS", watts or "")
    if rating is not None and budget_watts > rating.continuous_watts and not has_feeds:
        fail(
            f"{budget_watts:,} W is above the breaker's continuous rating of "
            f"{rating.continuous_watts:,} W; lower WATTS, or leave it out",
            code=EXIT_USAGE,
        )
    return budget_watts


def _read_fallback(text: str | None) -> int | Literal["none"] | None:
    if text is None:
        return None
    return "none" if text.strip().lower() == "none" else watts_option("--fallback", text)


def _read_peak(
    peak: str | None, rating: Rating | None, budget_watts: int, *, has_feeds: bool
) -> int | Literal["breaker"] | None:
    """Parse --peak. `breaker` is the full rating of --breaker, or else is left to the planner."""
    if peak is None:
        return None
    if peak.lower() == "breaker":
        if rating is None:
            return "breaker"
        if budget_watts >= rating.full_watts:
            cause = "WATTS" if has_feeds else "--breaker-factor"
            fail(f"{cause} leaves no room for a peak; omit --peak", code=EXIT_USAGE)
        return rating.full_watts
    watts = watts_option("--peak", peak)
    if rating and watts > rating.full_watts and not has_feeds:
        fail(
            f"--peak {watts:,} W is above the breaker's rating of {rating.full_watts:,} W; "
            "lower it, or pass `--peak breaker`",
            code=EXIT_USAGE,
        )
    return watts
