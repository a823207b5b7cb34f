"""What an operator asks of one domain's budget, and the watts that this means under its breaker.

`power budget set` and the library fill in the same request. Errors name the command's options.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from esnode.base.inputs.errors import BadValue
from esnode.base.text import watts_text
from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.model import Wiring
from esnode.power.wiring.ratings import Rating
from esnode.power.wiring.table import StatedWiring, read_cabling
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.session import Session
from esnode.sdk.power.breakers import breaker_peak, rating_of_wiring, wiring_after


@dataclass(frozen=True, kw_only=True)
class BudgetRequest:
    """The arguments of `Operator.plan_budget` and `Operator.plan_domain`, which describe them."""

    name: str
    watts: int | None
    peak_watts: int | Literal["breaker"] | None = None
    fallback_watts: int | Literal["none"] | None = None
    feeds: str | Sequence[str] = ()
    wiring: StatedWiring | None = None
    racks: Sequence[str] | None = None
    """The racks of a row, feed or site; None leaves them as they are."""
    if_changed: bool = True
    keep_cut: bool = False
    min_nodes: int = 0

    def __post_init__(self) -> None:
        """Refuse what is wrong whatever the cluster's state, so that the error needs no agent."""
        rating = rating_of_wiring(self.name, self.wiring.wiring) if self.wiring else None
        _peak_under(self, rating, _watts_under(self, rating))
        if self.feeds and (self.watts, self.peak_watts, self.fallback_watts) == (None, None, None):
            raise InvalidRequest(
                "--feeds needs the higher budget: pass WATTS, up to the breaker's full rating"
            )
        if self.racks is not None and self.min_nodes:
            raise InvalidRequest("--min-nodes applies to a rack's first budget, not to --racks")
        if self.racks is not None and self.peak_watts == "breaker" and rating is None:
            raise InvalidRequest(
                "with --racks, --peak breaker needs --breaker; otherwise give watts"
            )


class RatedWiring(NamedTuple):
    """A stated wiring, completed by the signed banks and cords that a request need not repeat."""

    after: Wiring
    """The wiring that the domain will have."""
    rated: Wiring
    """The wiring that decides the watts: `after`, or the stated one if it will not be signed."""
    rating: Rating | None
    warnings: tuple[str, ...]


class RatedRequest(NamedTuple):
    """A request, with the watts that it left to the breaker."""

    request: BudgetRequest
    watts: int
    peak_watts: int | None
    wiring: RatedWiring | None
    """None if the request states no breaker."""


def stated_wiring(
    breaker: Breaker | None,
    *,
    banks: str | None = None,
    cords: int | str | None = None,
    pdus: int | str | None = None,
    is_spread: bool = False,
) -> StatedWiring | None:
    """Parse what is behind a stated breaker. The values are those of the site file's keys."""
    given = {"banks": banks, "cords": cords, "pdus": pdus}
    values = {key: str(value) for key, value in given.items() if value is not None}
    if is_spread and (breaker is None or breaker.phases != 3):
        raise InvalidRequest("--spread needs --breaker with --phases 3")
    if breaker is None:
        if values:
            raise InvalidRequest(f"--{min(values)} needs --breaker with --volts and --phases")
        return None
    if is_spread and "cords" in values:
        raise InvalidRequest("pass either --spread or --cords")
    if "pdus" in values and "cords" not in values:
        raise InvalidRequest("--pdus needs --cords, such as --cords 3+3")
    try:
        return read_cabling(breaker, values | ({"phases": "spread"} if is_spread else {}))
    except BadValue as error:
        raise InvalidRequest(str(error)) from None


def rate_request(session: Session, request: BudgetRequest) -> RatedRequest:
    """Work out a request's watts. Only a request that refers to a breaker reads the cluster."""
    wiring = None
    if request.wiring is not None:
        after, warnings = wiring_after(session, request.name, request.wiring)
        rated = request.wiring.wiring if warnings else after
        wiring = RatedWiring(after, rated, rating_of_wiring(request.name, rated), tuple(warnings))
    rating = wiring.rating if wiring else None  # the signed banks and cords can lower it
    watts = _watts_under(request, rating)
    peak_watts = _peak_under(request, rating, watts)
    if peak_watts == "breaker":
        peak_watts = breaker_peak(session, request.name, watts)
    return RatedRequest(request, watts, peak_watts, wiring)


def _watts_under(request: BudgetRequest, rating: Rating | None) -> int:
    """Return the budget, by default the continuous rating. The fallback's plan checks feeds."""
    watts = request.watts
    if watts is None:
        if rating is None:
            raise InvalidRequest("a budget needs watts, a breaker, or both")
        return rating.continuous_watts
    if rating is not None and watts > rating.continuous_watts and not request.feeds:
        raise InvalidRequest(
            f"{watts_text(watts)} is above the breaker's continuous rating of "
            f"{watts_text(rating.continuous_watts)}; lower WATTS, or leave it out"
        )
    return watts


def _peak_under(
    request: BudgetRequest, rating: Rating | None, budget_watts: int
) -> int | Literal["breaker"] | None:
    """Return the peak. Without a stated rating, ``breaker`` stays, and means the recorded one."""
    peak_watts = request.peak_watts
    if peak_watts is None or rating is None:
        return peak_watts
    if peak_watts == "breaker":
        if budget_watts >= rating.full_watts:
            cause = "WATTS" if request.feeds else "--breaker-factor"
            raise InvalidRequest(f"{cause} leaves no room for a peak; omit --peak")
        return rating.full_watts
    if peak_watts > rating.full_watts and not request.feeds:
        raise InvalidRequest(
            f"--peak {watts_text(peak_watts)} is above the breaker's rating of "
            f"{watts_text(rating.full_watts)}; lower it, or pass `--peak breaker`"
        )
    return peak_watts
