"""Matches a host name, as `hostname` or `hostname -s` prints it, with the names of nodes."""

import re
from collections.abc import Iterable

from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.names import fold_name


def nodes_of_host(text: str, names: Iterable[str]) -> list[str]:
    """Return the node names that `text` may mean; only itself if it is one of them.

    A node's default name is its host name in lower case, with hyphens for invalid characters.
    Either the text or the node's name may lack the domain.
    """
    known = sorted(set(names))
    if fold_name(text) in known:
        return [fold_name(text)]
    labels = _labels(text)
    same = [name for name in known if _labels(name) == labels]
    return same or [
        name for name in known if labels == _labels(name)[:1] or labels[:1] == _labels(name)
    ]


def host_name_hint(text: str, names: Iterable[str]) -> str:
    """Return a question that names the nodes that an unknown name may mean; empty if none."""
    meant = nodes_of_host(text, names)
    if len(meant) > 1:
        return f"did you mean one of {shortened_list(meant)}?"
    return f"did you mean {meant[0]}?" if meant else ""


def _labels(name: str) -> list[str]:
    labels = (re.sub(r"[^a-z0-9]+", "-", label).strip("-") for label in fold_name(name).split("."))
    return list(filter(None, labels))
