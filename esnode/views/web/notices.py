"""Alerts and events, as a page lists them."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from esnode.base.clock import unix_seconds
from esnode.base.inputs.ranges import range_list
from esnode.model.documents.cluster import Alert
from esnode.model.documents.events import ClusterEvent
from esnode.sdk.alerts import list_alerts, standalone_alerts
from esnode.views.text.alert_advice import shared_ignore_advice
from esnode.views.text.alerts import alert_place, alert_text, one_for_each_cause
from esnode.views.text.events import what_and_why
from esnode.views.text.folding import generic
from esnode.views.text.gpu_names import named_gpus
from esnode.views.web.address import link
from esnode.views.web.scene import EVENTS_MAX, Scene

_GROUPS_MAX = 12
_NAME_RUNS_MAX = 4


class AlertGroup(NamedTuple):
    """Alerts that differ only in their place."""

    severity: str
    place: str
    href: str
    text: str
    next_step: str
    age_seconds: float | None


class Alerts(NamedTuple):
    """A page's alerts, worst first."""

    problems: list[AlertGroup]
    notices: list[AlertGroup]
    """Of severity `info`: nobody has to act."""
    problem_count: int
    omitted_count: int
    ignore_advice: list[tuple[str, str]]
    """Prompts, each with a line of esnode.toml or an empty string."""


def alerts_of(scene: Scene, is_wanted: Callable[[Alert], bool] = bool) -> Alerts:
    """Return the alerts of `esnode cluster alerts`, or those of a standalone node.

    `is_wanted` selects the alerts; the default, `bool`, accepts all.
    """
    if scene.cluster:
        alerts = list_alerts(scene.cluster)
    else:
        conditions = scene.document("status").get("conditions", ())
        alerts = standalone_alerts(scene.own_name, conditions, unix_seconds())
    alerts = one_for_each_cause(alerts)
    groups: dict[tuple[str, str, str], list[Alert]] = {}
    for alert in filter(is_wanted, alerts):
        text = generic(alert_text(alert), alert["node"] or alert["rack"] or "")
        groups.setdefault((alert["severity"], alert["code"], text), []).append(alert)
    problems = [group for group in groups.values() if group[0]["severity"] != "info"]
    notices = [group for group in groups.values() if group[0]["severity"] == "info"]
    return Alerts(
        problems=list(map(describe, problems[:_GROUPS_MAX])),
        notices=list(map(describe, notices[:_GROUPS_MAX])),
        problem_count=sum(map(len, problems)),
        omitted_count=sum(map(len, (*problems[_GROUPS_MAX:], *notices[_GROUPS_MAX:]))),
        ignore_advice=shared_ignore_advice(filter(is_wanted, alerts)),
    )


def describe(alerts: list[Alert]) -> AlertGroup:
    """Describe a group by its first alert, which the link leads to."""
    first = alerts[0]
    advice = first["next_step"] or ""
    if others := [
        alert_place(alert) for alert in alerts if alert["next_step"] != first["next_step"]
    ]:
        advice += f" Repeat for {range_list(dict.fromkeys(others), _NAME_RUNS_MAX)}."
    return AlertGroup(
        severity=first["severity"],
        place=range_list(dict.fromkeys(map(alert_place, alerts)), _NAME_RUNS_MAX),
        href=_href(first),
        text=alert_text(first),
        next_step=advice.strip(),
        age_seconds=first["age_seconds"],
    )


def _href(alert: Alert) -> str:
    """Link to the page that shows an alert's subject."""
    if "domain" in alert:
        return link(rack=next(iter(alert["racks"]), None)) + "#bounds"
    return link(node=alert["node"]) if alert["node"] else link(rack=alert["rack"])


class Event(NamedTuple):
    """A line of `esnode cluster events`."""

    time: str | None
    subject: str
    what: str
    why: str


def events_of(scene: Scene) -> list[Event]:
    """Return the latest events, newest first."""
    # A migration reports each of its stages, which would push everything else off the list.
    latest = [
        event
        for event in scene.document("events").get("events", ())
        if event.get("step") != "moving"
    ]
    return describe_events(scene, latest[-EVENTS_MAX:])


def describe_events(scene: Scene, events: Sequence[ClusterEvent]) -> list[Event]:
    """Return the lines of events that are in time order, newest first."""
    lines = []
    for event in reversed(events):
        is_about_member = event["kind"] == "member" or event.get("subject") == "cluster"
        subject = event.get("subject") if is_about_member else event.get("node")
        what, why = what_and_why(event)
        indices = {gpu["uuid"]: gpu["index"] for gpu in scene.gpus if gpu["uuid"] in why}
        time = scene.clock.text(event["unix_seconds"], with_seconds=True)
        lines.append(Event(time, subject or "", what, named_gpus(why, indices)))
    return lines
