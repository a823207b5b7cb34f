"""Validates a fallback, and words the warnings that a command shows before it sets one.

A rack or row with redundant power feeds may have a budget above what remains when one feed fails.
Its *fallback* is the lower budget that is safe in that case. Agents poll a meter on each feed, and
lower their caps to the fallback unless every meter shows that its feed carries load.

Two things weaken this protection, and the warnings describe both:

- The reaction takes seconds, during which the remaining feeds carry the whole load.
- A node whose agent is *absent* keeps its last cap. The other nodes *cover* for it by lowering
  their own caps further, but no node can go below its *floor*, the power that is always reserved
  for it.

`limit_watts` is always what the caps may total while every feed works: the peak, or else the
budget. `BREAKER_RATIO` is 1.25, a breaker's full rating over its continuous rating. Up to that
multiple of the fallback, a breaker that carries the fallback continuously stays within its full
rating.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from math import ceil
from typing import NamedTuple

from cluster.power.feeds import BREAKER_RATIO, INTERVAL_SECONDS_MAX, evidence_seconds, feed_problem
from cluster.power.highest_draw import Maxima, highest_draw_watts
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from esnode.base.inputs.errors import BadValue, shortened_list
from esnode.base.inputs.scalars import scalar_text
from esnode.base.text import watts_text
from esnode.model.documents.fallback import FeedMeter
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.quantities import BadQuantity, read_watts

_REACT_SECONDS = 5.0
"""The time from the poll that shows a feed without load until the GPUs' limits have fallen."""
_COVER_SECONDS = 6.0
"""The time from the expiry of a meter's last reading until the running agents have lowered their
caps far enough to make up for an absent one.
"""


def read_fallback(watts: object, feeds: object, limit_watts: int) -> Fallback | None:
    """Parse a fallback for caps that may total `limit_watts`, or raise `BadValue`."""
    if watts is None and not feeds:
        return None
    if watts is None or not feeds:
        hint = ", unless the breaker is stated" if feeds else ""
        raise BadValue(f"fallback and feeds go together, e.g. 30kW and pdu-a,pdu-b{hint}")
    try:
        value = read_watts(watts)
    except BadQuantity as error:
        raise BadValue(f"fallback {error}") from None
    if value >= limit_watts:
        raise BadValue(f"fallback must be below the budget or its peak ({watts_text(limit_watts)})")
    return Fallback(value, read_feeds(feeds))


def read_feeds(feeds: object) -> tuple[str, ...]:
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
            f"at most {METER_ID_CHARACTERS_MAX} characters, in one list: pdu-a,pdu-b"
        )
    return tuple(names)


class Tolerance(NamedTuple):
    """How many of a domain's agents can be absent while the others still keep a bound."""

    absent_count: int
    node_count: int

    def __str__(self) -> str:
        if not self.absent_count:
            return "only while all agents run"
        if self.absent_count == self.node_count:
            return "even if all agents are absent"
        return f"with at most {self.absent_count} of {self.node_count} agents absent"


def tolerance(watts: int, limit_watts: int, layout: Layout, maxima: Maxima) -> Tolerance:
    """Return the tolerance of a fallback to `watts`. The layout must name each slot's node.

    The *shared* watts of a budget are what remains above its margin and all floors. Assume that
    each of N nodes holds 1/N of the shared watts of `limit_watts`. An absent node keeps those
    watts, and the others can fall to their floors. So the fallback is met while the absent nodes'
    watts fit into the shared watts of the fallback. For example, if that is 6 kW instead of 10 kW,
    4 of 8 nodes can be absent.

    On a circuit, a node holds watts in proportion to its portion. The worst case is that the
    nodes that can draw the most are absent.
    """
    nodes = [slot.node_id for slot in layout.slots if slot.node_id and not slot.is_static]
    if watts >= limit_watts:
        return Tolerance(len(nodes), len(nodes))
    portions = layout.portions
    all_parts = sum(portions.of(node_id).parts for node_id in nodes)
    shared_watts = layout.shared_watts(limit_watts)
    draws = []
    for node_id in nodes:
        share_watts = shared_watts * portions.of(node_id).parts // all_parts
        draws.append(highest_draw_watts(share_watts, [node_id], maxima, layout.slots, portions))
    remaining_watts = layout.shared_watts(watts)
    totals = accumulate(sorted(draws, reverse=True))
    return Tolerance(sum(total <= remaining_watts for total in totals), len(nodes))


def maxima_of(machines: Iterable[InventoryNode]) -> Maxima:
    """Return the maximum draw of each node that reports one."""
    return {node.node_id: node.highest_watts for node in machines if node.highest_watts}


def absence_note(fallback: Fallback, limit_watts: int, layout: Layout, maxima: Maxima) -> str:
    """Say how many nodes can be absent while the others can still meet the fallback."""
    tolerated = tolerance(fallback.watts, limit_watts, layout, maxima)
    if fallback.restores_rating:
        for_caps = tolerance(fallback.peak_watts, limit_watts, layout, maxima)
        text = (
            "the fallback also applies while a meter is silent, two agents are absent, or an agent "
            f"is older. At equal shares, the total of the caps fits {for_caps}, and the mean draw "
            f"{tolerated}"
        )
        if any(0 < one.absent_count < one.node_count for one in (for_caps, tolerated)):
            text += ". A phase, bank or line can tolerate fewer"
        return text
    consequence = "an alert says that a lost feed would leave the caps above the fallback"
    if limit_watts > BREAKER_RATIO * fallback.watts:
        # A lost feed would take the others beyond their breakers' full rating. The agents then do
        # not wait for a feed to fail, and apply the fallback in advance.
        consequence = "the other nodes drop to their floors, even while every feed works"
    return (
        f"the fallback tolerates {tolerated.absent_count} of {tolerated.node_count} nodes being "
        f"absent with an equal share; beyond that, {consequence}"
    )


def check_meters(fallback: Fallback, meters: Mapping[str, FeedMeter], role: str) -> None:
    """Refuse feeds whose meters are unknown or too slow. `meters` are those that agents read."""
    for name in fallback.feeds:
        if name not in meters or not (interval := meters[name]["interval_seconds"]):
            raise PowerCommandError(
                f"no agent reads a meter {name} here (known: "
                f"{shortened_list(sorted(meters) or ['none'])}); add a [[drivers]] table with that "
                f'id and role = "{role}", and reload the agents'
            )
        if interval > INTERVAL_SECONDS_MAX:
            raise PowerCommandError(
                f"meter {name} is polled every {interval:g} s, but a feed needs "
                f'{INTERVAL_SECONDS_MAX:g} s or less; set interval = "1s" in its table'
            )


def percent_above(ratio: float) -> int:
    """Round an overload up, so that a small one is not shown as 100%."""
    return ceil(round(100 * ratio, 6))


def _rating_notes(
    fallback: Fallback, limit_watts: int, usual_seconds: float, longest_seconds: float
) -> Iterator[str]:
    """Say what a domain relies on while it exceeds its breakers' ratings."""
    if limit_watts <= fallback.watts:
        return
    # Stated watts can be below the rating, which the record then does not show.
    bound = "their full rating" if fallback.peak_watts > fallback.watts else "the fallback"
    if limit_watts > fallback.peak_watts:
        yield (
            "OVERLOAD: only the feeds together are rated for this peak. After a feed is lost, "
            f"the other breakers carry up to {watts_text(limit_watts)}, "
            f"{percent_above(limit_watts / fallback.peak_watts)}% of {bound}, for about "
            f"{usual_seconds:.0f} s, or {longest_seconds:.0f} s if a meter or an agent goes "
            "silent, plus the meter's own delay. It lasts longer behind a stuck meter, and "
            "without running agents it does not end. Each breaker's trip curve, the UPS and the "
            "cooling must allow that: a hydraulic-magnetic breaker can trip above 100%. Time it "
            "with `esnode power limit add --lost-feed`"
        )
    else:
        yield (
            f"the caps stay within the breakers' full rating of {watts_text(fallback.peak_watts)} "
            "even if a feed is lost, so no breaker relies on a reaction. Running agents then "
            f"hold each minute's mean within {watts_text(fallback.watts)}. The UPS and the "
            "cooling must carry the higher budget"
        )
    yield "every node must be plugged into every feed, and share its draw equally among them"


def fallback_notes(
    fallback: Fallback, limit_watts: int, meters: Mapping[str, FeedMeter]
) -> Iterator[str]:
    """Yield the warnings for caps that may total `limit_watts`. `meters` may be incomplete."""
    feeds = {name: meters[name] for name in fallback.feeds if name in meters}
    intervals = (meter["interval_seconds"] for meter in feeds.values())
    interval = max(filter(None, intervals), default=INTERVAL_SECONDS_MAX)
    # A lost feed would take the others beyond their breakers' full rating, the 125% in the text,
    # until the agents react. A meter that goes silent is noticed later than one that reads zero,
    # because its last reading first has to expire (`evidence_seconds`).
    usual_seconds = interval + _REACT_SECONDS
    longest_seconds = evidence_seconds(interval) + _COVER_SECONDS
    if fallback.restores_rating:
        yield from _rating_notes(fallback, limit_watts, usual_seconds, longest_seconds)
    elif limit_watts > BREAKER_RATIO * fallback.watts > 0:
        yield (
            f"after a feed is lost, the others carry up to {watts_text(limit_watts)}, "
            f"{100 * limit_watts / fallback.watts:.0f}% of the fallback, for about "
            f"{usual_seconds:.0f} s, or {longest_seconds:.0f} s if a meter and an agent go "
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
