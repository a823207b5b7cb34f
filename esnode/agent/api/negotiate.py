"""Content negotiation and query parsing for `/metrics`."""

from urllib.parse import parse_qsl

from esnode.telemetry.metrics import EVERYTHING, GROUPS, PROFILES, Selection

MAXIMUM_QUERY_BYTES = 2048


class BadQuery(Exception):
    """The query string is invalid."""


def wants_openmetrics(accept: str) -> bool:
    """Whether the client prefers OpenMetrics to the text format (RFC 9110, 12.5.1)."""
    openmetrics = text = 0.0
    for part in accept.split(","):
        media, _, parameters = part.strip().partition(";")
        media = media.strip().lower()
        quality = _quality(parameters)
        if media == "application/openmetrics-text":
            openmetrics = max(openmetrics, quality)
        elif media in ("text/plain", "text/*", "*/*"):
            text = max(text, quality)
    return openmetrics > 0 and openmetrics >= text


def wants_html(accept: str) -> bool:
    """Whether the client asks for HTML by name, as browsers do. ``*/*`` does not count."""
    parts = (part.partition(";") for part in accept.split(","))
    qualities = {media.strip().lower(): _quality(parameters) for media, _, parameters in parts}
    html = qualities.get("text/html", 0.0)
    return html > 0 and html >= qualities.get("text/plain", 0.0)


def wants_gzip(accept_encoding: str) -> bool:
    """Whether the client accepts gzip; an explicit entry overrides ``*`` (RFC 9110, 12.5.3)."""
    qualities = {}
    for part in accept_encoding.split(","):
        coding, _, parameters = part.strip().partition(";")
        qualities[coding.strip().lower()] = _quality(parameters)
    return qualities.get("gzip", qualities.get("*", 0.0)) > 0


def _quality(parameters: str) -> float:
    for parameter in parameters.split(";"):
        name, _, value = parameter.strip().partition("=")
        if name.strip().lower() == "q":
            try:
                return min(1.0, max(0.0, float(value)))
            except ValueError:
                return 0.0
    return 1.0


def parse_selection(query: bytes) -> Selection:
    """Parse `collect[]=GROUP` or `exclude[]=GROUP` (repeatable), and `profile=NAME`.

    Raises:
        BadQuery: a parameter is unknown, or both `collect[]` and `exclude[]` are given.
    """
    if not query:
        return EVERYTHING
    if len(query) > MAXIMUM_QUERY_BYTES:
        raise BadQuery(f"the query is longer than {MAXIMUM_QUERY_BYTES} bytes")
    try:
        pairs = parse_qsl(query.decode("ascii"), keep_blank_values=True, strict_parsing=True)
    except ValueError:
        raise BadQuery("the query is not NAME=VALUE pairs") from None
    # Dictionaries serve as ordered sets.
    named: dict[str, dict[str, None]] = {"collect[]": {}, "exclude[]": {}}
    profile = EVERYTHING
    for name, value in pairs:
        if name in named:
            if value not in GROUPS:
                raise BadQuery(f"{name}={value!r}: no such collector; one of {', '.join(GROUPS)}")
            named[name][value] = None
        elif name == "profile":
            if value not in PROFILES:
                raise BadQuery(f"profile={value!r}: no such profile; one of {', '.join(PROFILES)}")
            profile = PROFILES[value]
        else:
            raise BadQuery(
                f"unknown parameter {name!r}; use collect[]=NAME, exclude[]=NAME or profile=NAME"
            )

    # The collectors that the query names can only narrow the profile.
    wanted = named["collect[]"]
    unwanted = named["exclude[]"]
    if wanted and unwanted:
        raise BadQuery("collect[] and exclude[] cannot be combined; use one of them")
    if not wanted and not unwanted:
        return profile
    chosen = frozenset(wanted or GROUPS) - frozenset(unwanted)
    if profile.groups is not None:
        chosen &= profile.groups
    return Selection(groups=chosen, is_basic=profile.is_basic)
