"""The template environment. Templates format values with the CLI's functions."""

import math
import re
import zlib
from collections.abc import Callable, Mapping
from functools import partial

import jinja2
from jinja2.runtime import Context
from markupsafe import Markup, escape

from esnode.base.text import (
    UNKNOWN,
    duration,
    number,
    percent_text,
    room_size,
    short_duration,
    size,
)
from esnode.model.documents.cluster import ClusterSummary, DomainSummary
from esnode.model.documents.gpus import GpuRow
from esnode.model.documents.jobs import ClusterJob
from esnode.model.domain_draw import highest_ratio, used_ratio
from esnode.model.hidden_names import HIDDEN
from esnode.model.job_states import GPU_STATES_IN_USE
from esnode.views.text.cluster_text import long_watts, partial_count, quantity
from esnode.views.text.free_gpus import (
    counts_text,
    drain_text,
    health_text,
    ignored_text,
    is_overheating,
    state_word,
)
from esnode.views.text.gpus import sharing_text
from esnode.views.text.jobs.queue import start_unix_seconds
from esnode.views.text.jobs.table import has_ended, is_waiting, job_state, job_title
from esnode.views.text.power import verdict
from esnode.views.text.power.currents import amperes_text
from esnode.views.text.power.draw import of_bound_text
from esnode.views.text.power.states import has_stale_demand, usable_prefix
from esnode.views.text.sentences import sentence
from esnode.views.text.tables import fields
from esnode.views.text.text import one_line
from esnode.views.text.usage import amount_text, unused_hours_text
from esnode.views.web import job_text
from esnode.views.web.address import link
from esnode.views.web.bars import power_bar, share_text

_COMMAND = re.compile("`([^`]+)`")
_JOB_ID = re.compile(r"(?<![\w/-])[0-7][0-9a-hjkmnp-tv-z]{25}(?![\w/-])")
"""A job's ID that is no part of a path or a name."""
_WATTS = re.compile(r"(?<=\d) (?=[kM]?W\b)")
_STATE_LEVELS = {
    **dict.fromkeys(("alive", "healthy", "ok", "running", "succeeded", "enforcing", "free"), "ok"),
    **dict.fromkeys(
        ("degraded", "suspect", "unreachable", "interrupted", "unknown", "closed"), "warning"
    ),
    **dict.fromkeys(("failed", "dark", "isolated", "down", "faulty", "lost"), "critical"),
}


def make_environment(assets: Mapping[str, bytes]) -> jinja2.Environment:
    """Return an environment that escapes every value."""
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader(__package__),
        autoescape=True,
        finalize=_displayable,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.globals.update(
        HIDDEN=HIDDEN,
        link=link,
        asset=lambda name: link(asset=name, v=f"{zlib.crc32(assets[name]):08x}"),
        power_bar=power_bar,
        share=share_text,
    )
    environment.filters.update(
        prose=_prose,
        domain_name=_domain_name,
        expected_start=start_unix_seconds,
        sentence=_sentence,
        level=lambda state: _STATE_LEVELS.get(state, "info"),
        watts=long_watts,
        amperes=amperes_text,
        percent=percent_text,
        celsius=partial(number, unit="°C"),
        number=number,
        size=size,
        room_size=room_size,
        duration=duration,
        age=short_duration,
        since=lambda moment: duration(fields.seconds_since(moment)),
        measured_watts=partial(_quantity, write=long_watts),
        total_draw=_total_draw,
        measured_percent=partial(_quantity, write=percent_text),
        measured_celsius=partial(_quantity, write=partial(number, unit="°C")),
        amount=amount_text,
        unused_hours=unused_hours_text,
        gpu_model=fields.gpu_model,
        protection=verdict.protection_text,
        protection_level=verdict.protection_level,
        of_bound=of_bound_text,
        of_total_bound=_of_total_bound,
        used_ratio=used_ratio,
        used_range=_used_range,
        prediction=verdict.prediction_text,
        draw=verdict.draw_text,
        has_stale_demand=has_stale_demand,
        usable_prefix=usable_prefix,
        slowdown_sentence=verdict.slowdown_text,
        unused_sentence=verdict.unused_text,
        job_state=job_state,
        job_title=job_title,
        has_ended=has_ended,
        is_waiting=is_waiting,
        with_job_links=_with_job_links,
        job_level=_job_level,
        job_state_text=job_text.state_text,
        run_time=job_text.run_time_text,
        gpu_state=state_word,
        gpu_badge=_gpu_badge,
        gpu_drain=drain_text,
        ignored_faults=ignored_text,
        gpu_health=health_text,
        gpu_counts=counts_text,
        job_speed=job_text.speed_text,
        job_remark=job_text.remark,
        row_key=job_text.row_key,
        gpu_sharing=sharing_text,
    )
    return environment


def _job_level(job: ClusterJob) -> str:
    return "critical" if job_text.has_gpu_fault(job) else _STATE_LEVELS.get(job_state(job), "info")


def _gpu_badge(gpu: GpuRow) -> tuple[str, str]:
    """Return the level and the word of a GPU's most important state."""
    word = state_word(gpu)
    level = _STATE_LEVELS.get(word, "info")
    if level == "critical":
        return level, word
    if is_overheating(gpu):
        return "critical" if gpu.get("thermal_level") == "critical" else "warning", "overheating"
    if gpu.get("unused_seconds") and gpu["state"] in GPU_STATES_IN_USE:
        return "warning", "unused"
    return "warning" if ignored_text(gpu) else level, word


def _quantity(value: object, is_last_known: bool = False, *, write: Callable[[float], str]) -> str:
    return quantity(value, write, is_last_known=is_last_known)


def _total_draw(group: ClusterSummary) -> str:
    """A total that lacks some nodes is a lower bound."""
    total = group["power"]["total_draw_watts"]
    is_partial = bool(partial_count(total))
    text = quantity(total, long_watts)
    return f"at least {text}" if is_partial else text


def _used_range(domain: DomainSummary) -> str:
    """Return the draw as a part of its bound. A silent node makes that a range."""
    ratio, highest = used_ratio(domain), highest_ratio(domain)
    if domain["is_draw_complete"]:
        return "" if ratio is None else percent_text(ratio)
    if math.isinf(highest):
        return "" if ratio is None else f"at least {percent_text(ratio)}"
    return f"up to {percent_text(highest)}"


def _of_total_bound(cluster: ClusterSummary) -> str:
    """Name what bounds the whole cluster's draw now; empty if nothing does."""
    if limit_watts := cluster.get("limit_watts"):
        return f"of {long_watts(limit_watts)} limit"
    budget_watts = cluster["power"]["budget_watts"]["value"]
    return f"of {long_watts(budget_watts)}" if budget_watts else ""


def _domain_name(domain_id: str) -> Markup:
    """Let an ID such as ``phase:r01.a.l1`` wrap after its separators, and not inside a word."""
    return Markup("<wbr>").join(re.split(r"(?<=[:.])", one_line(domain_id)))


def _unbroken(text: str) -> str:
    """Keep a narrow screen from breaking a line between watts and their unit."""
    return _WATTS.sub("\N{NO-BREAK SPACE}", text)


def _displayable(value: object) -> object:
    """Show None as unknown, and replace control characters, which could reorder the text."""
    if value is None:
        return UNKNOWN
    return _unbroken(one_line(value)) if type(value) is str else value


@jinja2.pass_context
def _sentence(context: Context, text: str) -> str:
    return sentence(text, context["scene"].names)


@jinja2.pass_context
def _prose(context: Context, text: str) -> Markup:
    """Set `commands` as code, and other times in the reader's zone.

    The text is escaped first, so it cannot add markup.
    """
    parts = _COMMAND.split(str(escape(one_line(text))))
    parts[::2] = map(context["scene"].clock.with_local_times, parts[::2])
    parts[::2] = map(_unbroken, parts[::2])
    parts[1::2] = [f"<code>{command}</code>" for command in parts[1::2]]
    return Markup("".join(parts))


def _with_job_links(prose: Markup) -> Markup:
    """Link the jobs that a reason names. An ID has only letters and digits."""
    return Markup(
        _JOB_ID.sub(lambda found: f'<a href="{link(job=found[0])}">{found[0]}</a>', str(prose))
    )
