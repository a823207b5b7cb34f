"""The table of all routes, and the search for a request's route."""

import re
from typing import Any, NamedTuple

from esnode.model.routes import cluster, control, jobs, migration, node, power
from esnode.model.routes.route import Role, Route

DECLARED: tuple[Route[Any], ...] = tuple(
    value
    for family in (node, cluster, power, jobs, migration, control)
    for value in vars(family).values()
    if isinstance(value, Route)
)
"""A route that can return several documents is here once for each, its usual document first."""
ROUTES = {
    name: next(route for route in DECLARED if route.name == name)
    for name in (route.name for route in DECLARED)
}

_PEER_SEGMENT = re.compile(r"[0-9a-z]{1,64}")
_FORWARDED_QUERY = re.compile(r"(\?[\w=&%]*)?", re.ASCII)


class RouteMatch(NamedTuple):
    """A row, with the values of its path's parameters."""

    route: Route[Any]
    parameters: dict[str, str]


def match_route(method: str, path: str) -> RouteMatch | None:
    """Return the row of a request. `path` has no query."""
    segments = f"{'GET' if method == 'HEAD' else method} {path}".split("/")
    for route in ROUTES.values():
        patterns = route.name.split("/")
        if len(patterns) != len(segments):
            continue
        pairs = list(zip(patterns, segments, strict=True))
        if all(pattern == segment or pattern.startswith("{") for pattern, segment in pairs):
            values = {pattern[1:-1]: value for pattern, value in pairs if pattern.startswith("{")}
            return RouteMatch(route, values)
    return None


def is_readable_by_peers(target: str) -> bool:
    """Whether a member may read this path and query for its own users."""
    match, query = _match_peer_target("GET", target)
    if match is None or match.route.peer_query is None:
        return False
    return re.fullmatch(match.route.peer_query, query, re.ASCII) is not None


def match_forwarded(method: str, target: str) -> RouteMatch | None:
    """Return the row of a forwarded request; None if the request may not be forwarded."""
    match, query = _match_peer_target(method, target)
    if match is None or match.route.forwarded_role is None:
        return None
    # A query could turn a public read into one of the whole cluster, such as `?scope=cluster`.
    may_have_query = match.route.forwarded_role is Role.JOB_OWNER
    if query and not (may_have_query and _FORWARDED_QUERY.fullmatch(query)):
        return None
    return match


def _match_peer_target(method: str, target: str) -> tuple[RouteMatch | None, str]:
    """Return the row and the query.

    A peer's target is decoded only after this check. Its parameters must therefore be plain IDs:
    `..` or `%2F` would lead to another route.
    """
    path, separator, query = target.partition("?")
    match = match_route(method, path)
    if match is not None and not all(map(_PEER_SEGMENT.fullmatch, match.parameters.values())):
        match = None
    return match, separator + query
