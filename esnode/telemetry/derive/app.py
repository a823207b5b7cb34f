"""Token throughput and energy efficiency over a sliding window.

An *engine* is a server that runs a model. A *front end* relays requests to engines and reports the
same tokens again, so it is counted only on a node without an engine.
"""

from collections import deque
from typing import NamedTuple

from cluster.base.structs import replace
from esnode.model.readings.app import AppReading
from esnode.model.readings.host import Absence
from esnode.model.readings.sample import Reading, Sample
from esnode.model.readings.snapshot import AppState
from esnode.telemetry.derive.counters import increase
from esnode.telemetry.derive.power import EnergyPrice

WINDOW_SECONDS = 60.0
"""Long enough that a meter read every 5 to 30 s has several samples in it."""
MINIMUM_WINDOW_SECONDS = 2.0


class _Totals(NamedTuple):
    """The running totals at one time."""

    at_seconds: float
    tokens: float
    node_joules: float | None


class AppDeriver:
    """Derives combined inference throughput from successive scrapes."""

    def __init__(self) -> None:
        self._last: dict[str, Sample[AppReading]] = {}
        self._tokens = 0.0
        self._window: deque[_Totals] = deque()
        """Oldest first."""

    def derive(
        self,
        reading: Reading,
        *,
        node_energy_joules_total: float | None,
        price: EnergyPrice,
        now: float,
    ) -> AppState:
        """Return the state at `now`; rates are ``None`` until the window has enough data."""
        fresh = [
            (url, sample) for url, sample in reading.apps.items() if sample.fresh(now) is not None
        ]
        # Stale engines count too, so that a failed scrape does not switch to the front end.
        has_engine = any(
            sample.value.tokens and not sample.value.is_frontend for sample in reading.apps.values()
        )

        # Add each new scrape's tokens. A front end repeats the tokens of its engines, so it counts
        # only if no engine is scraped.
        is_new = False
        for url, sample in fresh:
            last = self._last.get(url)
            if sample is not last:
                self._last[url] = sample
                is_new = True
                if not (has_engine and sample.value.is_frontend):
                    self._tokens += _tokens_since(last, sample)
        for gone in [url for url in self._last if url not in reading.apps]:
            del self._last[gone]

        # Slide the window. Without any fresh scrape, the rates become unknown.
        if is_new:
            self._window.append(_Totals(now, self._tokens, node_energy_joules_total))
        while len(self._window) > 1 and now - self._window[0].at_seconds > WINDOW_SECONDS:
            self._window.popleft()
        if not fresh:
            self._window.clear()
        endpoints = tuple(
            _as_duplicate(sample.value) if has_engine and sample.value.is_frontend else sample.value
            for _, sample in fresh
        )
        return self._ratios(endpoints, price)

    def _ratios(self, endpoints: tuple[AppReading, ...], price: EnergyPrice) -> AppState:
        """Compute the rates between the two ends of the window."""
        counts_only_steps = all(
            endpoint.progress_total is not None and not endpoint.tokens for endpoint in endpoints
        )
        if len(self._window) < 2 or counts_only_steps:
            return AppState(endpoints=endpoints)
        start = self._window[0]
        end = self._window[-1]
        seconds = end.at_seconds - start.at_seconds
        if seconds < MINIMUM_WINDOW_SECONDS:
            return AppState(endpoints=endpoints)
        tokens = end.tokens - start.tokens
        joules = increase(start.node_joules, end.node_joules)
        # A kilowatt-hour is 3.6e6 joules.
        kilowatt_hours_per_token = joules / 3.6e6 / tokens if joules and tokens else None
        tariff = price.price_per_kilowatt_hour
        carbon = price.carbon_grams_per_kilowatt_hour
        return AppState(
            endpoints=endpoints,
            tokens_per_second=tokens / seconds,
            tokens_per_joule=tokens / joules if joules else None,
            cost_per_million_tokens=(
                kilowatt_hours_per_token * tariff * 1e6
                if kilowatt_hours_per_token is not None and tariff is not None
                else None
            ),
            carbon_grams_per_token=(
                kilowatt_hours_per_token * carbon
                if kilowatt_hours_per_token is not None and carbon is not None
                else None
            ),
            window_seconds=seconds,
        )


def _as_duplicate(frontend: AppReading) -> AppReading:
    reason = "this is a front end; tokens are counted at this node's engines"
    return replace(
        frontend,
        tokens=tuple(replace(count, is_duplicate=True) for count in frontend.tokens),
        absent=(*frontend.absent, Absence(what="tokens", reason=reason)),
    )


def _tokens_since(last: Sample[AppReading] | None, sample: Sample[AppReading]) -> float:
    """Return the tokens between two scrapes; a reset counter counts from zero.

    Tokens from a collection gap are excluded, because the window does not cover that time.
    """
    if last is None:
        return 0.0
    if sample.taken_at_seconds - last.taken_at_seconds > sample.stale_after_seconds:
        return 0.0
    before = {(count.model, count.kind): count.tokens_total for count in last.value.tokens}
    delta = 0.0
    for count in sample.value.tokens:
        old = before.get((count.model, count.kind))
        if old is not None:
            step = increase(old, count.tokens_total)
            delta += count.tokens_total if step is None else step
    return delta
