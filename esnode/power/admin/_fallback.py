"""Validates a fallback, and says what a lost feed would mean under a budget.

A *fallback* is the lower budget that applies while one of a domain's redundant feeds is lost.
"""

from collections.abc import Iterator, Mapping

from cluster.rack._feeds import BREAKER_RATIO, INTERVAL_SECONDS_MAX, evidence_seconds, feed_problem
from cluster.rack.ledger._fallback import Fallback
from cluster.rack.ledger.layout import Layout
from cluster.rack.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from esnode.inputs.errors import BadValue, shortened_list
from esnode.inputs.scalars import scalar_text
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.quantities import BadQuantity, read_watts
from esnode.readings.schemas._fallback import FeedMeter

_REACT_SECONDS = 5.0
"""From a poll that reads zero until the limits have fallen."""
_COVER_SECONDS = 6.0
"""From the expiry of the last reading until peers have covered for a silent agent."""


def read_fallback(watts: object, feeds: object, limit_watts: int) -> Fallback | None:
    """Parse a fallback for caps that may total `limit_watts`, or raise `BadValue`."""
    if watts is None and not feeds:
        return None
    if watts is None or not feeds:
        raise BadValue("fallback and feeds go together, e.g. 30kW and pdu-a,pdu-b")
    try:
        value = read_watts(watts)
    except BadQuantity as error:
        raise BadValue(f"fallback {error}") from None
    if value >= limit_watts:
        raise BadValue(f"fallback must be below the budget or its peak ({limit_watts:,} W)")
    return Fallback(value, _read_feeds(feeds))


def _read_feeds(feeds: object) -> tuple[str, ...]:
    """Parse a list of meter IDs, or a text with commas between them, or raise `BadValue`."""
    items = feeds.split(",") if isinstance(feeds, str) else feeds
    texts = [scalar_text(item) for item in items] if isinstance(items, list | tuple) else []
    names = sorted(text.strip() for text in texts if text and text.strip())
    are_distinct = len(names) == len(set(names))
    are_valid = None not in texts and all(
        name.isprintable() and len(name.encode()) <= METER_ID_CHARACTERS_MAX for name in names
    )
    if not (are_distinct and are_valid and 2 <= len(names) <= RACK_METERS_MAX):
        raise BadValue(
            f"feeds must list 2 to {RACK_METERS_MAX} different IDs of [[drivers]] tables, each of "
            f"at most {METER_ID_CHARACTERS_MAX} characters, e.g. pdu-a,pdu-b"
        )
    return tuple(names)


def absence_note(fallback: Fallback, limit_watts: int, layout: Layout) -> str:
    """Say how many nodes can be absent, each with an equal share, while the fallback is met."""
    count = sum(not slot.is_static for slot in layout.slots)
    ratio = layout.shared_watts(fallback.watts) / max(1, layout.shared_watts(limit_watts))
    tolerated = min(count, int(count * ratio))
    consequence = "an alert says that a lost feed would leave the caps above the fallback"
    if limit_watts > BREAKER_RATIO * fallback.watts:
        consequence = "the other nodes drop to their floors, even while every feed works"
    return (
        f"the fallback tolerates {tolerated} of {count} nodes being absent with an equal share; "
        f"beyond that, {consequence}"
    )


def check_meters(fallback: Fallback, meters: Mapping[str, FeedMeter], role: str) -> None:
    """Refuse feeds whose meters are unknown or too slow."""
    for name in fallback.feeds:
        if name not in meters or not (interval := meters[name]["interval_seconds"]):
            raise PowerCommandError(
                f"no agent of version 0.5.0 or later reads a meter {name} here (known: "
                f"{shortened_list(sorted(meters) or ['none'])}); add a [[drivers]] table with that "
                f'id and role = "{role}", and reload the agents'
            )
        if interval > INTERVAL_SECONDS_MAX:
            raise PowerCommandError(
                f"meter {name} is polled every {interval:g} s, but a feed needs "
                f'{INTERVAL_SECONDS_MAX:g} s or less; set interval = "1s" in its table'
            )


def fallback_notes(
    fallback: Fallback, limit_watts: int, meters: Mapping[str, FeedMeter]
) -> Iterator[str]:
    """Yield the warnings for caps that may total `limit_watts`. `meters` may be incomplete."""
    feeds = {name: meters[name] for name in fallback.feeds if name in meters}
    intervals = (meter["interval_seconds"] for meter in feeds.values())
    interval = max(filter(None, intervals), default=INTERVAL_SECONDS_MAX)
    if limit_watts > BREAKER_RATIO * fallback.watts > 0:
        yield (
            f"after a feed is lost, the others carry up to {limit_watts:,} W, "
            f"{100 * limit_watts / fallback.watts:.0f}% of the fallback, for about "
            f"{interval + _REACT_SECONDS:.0f} s, or "
            f"{evidence_seconds(interval) + _COVER_SECONDS:.0f} s if a meter and an agent go "
            "silent, plus the meter's own delay; without running agents, it lasts. Above 125%, "
            "breakers and UPSs depend on this reaction: check their overload curves"
        )
    if feeds and (problem := feed_problem({name: meter["watts"] for name, meter in feeds.items()})):
        yield f"the fallback applies at once: {problem}"
    if single_reader := [name for name, meter in feeds.items() if meter["reader_count"] < 2]:
        yield (
            f"only one node reads {', '.join(single_reader)}: a few lost polls or a restart of "
            "that agent "
            "cause a fallback; add the table to a second node"
        )
