"""Scrape token and queue metrics from inference servers, which may be slow or untrusted."""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.readings.app import AppReading, display_url, owner_from_url
from esnode.telemetry.collectors.app_dialects import is_of_interest, read_samples
from esnode.telemetry.collectors.app_http import BODY_LIMIT_BYTES, TIMEOUT_SECONDS, Scraper
from esnode.telemetry.collectors.app_series import ScrapedSample
from esnode.telemetry.collectors.base import CollectFailed, Discovery

_LINE_START = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*(?=[{ \t])")
"""A metric name at the start of a sample line."""

_SHOWN_CHARACTERS = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class AppTarget:
    """A scrape target. `url` may contain a password, so only display `endpoint`."""

    endpoint: str
    url: str = field(repr=False)


class AppCollector:
    """Scrapes inference servers, with one worker and persistent connection per URL."""

    name = "app"

    def __init__(
        self,
        urls: Sequence[str],
        *,
        clock: Callable[[], float],
        timeout_seconds: float = TIMEOUT_SECONDS,
        body_limit_bytes: int = BODY_LIMIT_BYTES,
        find_key: Callable[[str], str | None] | None = None,
    ) -> None:
        """`Scraper` explains `find_key`."""
        self._find_key = find_key
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._body_limit_bytes = body_limit_bytes
        self._targets = _name_targets(urls)
        self._scrapers: dict[str, Scraper] = {}

    def discover(self) -> Discovery[None, AppTarget]:
        """List the configured URLs; invalid ones fail when read."""
        return Discovery(part=None, targets=self._targets)

    def read(self, target: AppTarget) -> AppReading:
        """Scrape one URL; raise `CollectFailed` on an invalid response or timeout."""
        scraper = self._scrapers.get(target.url)
        if scraper is None:
            scraper = Scraper(
                target.url,
                clock=self._clock,
                timeout_seconds=self._timeout_seconds,
                body_limit_bytes=self._body_limit_bytes,
                find_key=self._find_key,
            )
            self._scrapers[target.url] = scraper
        body = scraper.fetch()
        reading = read_samples(target.endpoint, parse_exposition(target.endpoint, body))
        return replace(reading, of=owner_from_url(target.url))

    def close(self) -> None:
        """Close all connections."""
        for scraper in list(self._scrapers.values()):  # a concurrent read may add one
            scraper.close()
        self._scrapers.clear()


def parse_exposition(endpoint: str, body: bytes) -> Iterator[ScrapedSample]:
    """Parse the samples that any dialect uses; other lines get only a cheap syntax check.

    Parsing all of a server's histograms would cost a hundred times more.

    Raises:
        CollectFailed: a line is not in Prometheus text format.
    """
    text = body.decode("utf-8", "replace")
    for number, line in enumerate(text.split("\n"), start=1):
        stripped = line.strip()
        # A line that starts with {" has a quoted name, which no server in question uses.
        if not stripped or stripped.startswith(("#", '{"')):
            continue
        name = _LINE_START.match(stripped)
        if name is None:
            raise _malformed(endpoint, number, stripped)
        if is_of_interest(name.group()):
            yield _parse_line(endpoint, number, stripped)


def _parse_line(endpoint: str, number: int, line: str) -> ScrapedSample:
    # Imported lazily: it uses 2 MiB, and most nodes scrape nothing.
    from prometheus_client.parser import text_string_to_metric_families

    try:
        (family,) = text_string_to_metric_families(line + "\n")
        (sample,) = family.samples
    except ValueError, LookupError, TypeError:
        # The exception type depends on where the line is truncated.
        raise _malformed(endpoint, number, line) from None
    return ScrapedSample(name=sample.name, labels=sample.labels, value=sample.value)


def _malformed(endpoint: str, number: int, line: str) -> CollectFailed:
    shown = line[:_SHOWN_CHARACTERS]
    return CollectFailed(f"{endpoint}: line {number} is not Prometheus text: {shown!r}")


def _name_targets(urls: Sequence[str]) -> dict[str, AppTarget]:
    """Key targets by display URL, numbering duplicates."""
    targets: dict[str, AppTarget] = {}
    for url in dict.fromkeys(urls):
        endpoint = display_url(url)
        name = endpoint
        number = 2
        while name in targets:
            name = f"{endpoint}#{number}"
            number += 1
        targets[name] = AppTarget(endpoint=name, url=url)
    return targets
