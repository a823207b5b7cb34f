"""Resolves node names, ids and id prefixes. Ambiguous input is rejected."""

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, NoReturn, cast

from cluster.base.members import MemberState
from esnode.base.inputs.host_names import host_name_hint, nodes_of_host
from esnode.model.documents.cluster import ClusterStatus, MemberStatus
from esnode.sdk.base.errors import InvalidRequest

if TYPE_CHECKING:
    from cluster.base.ids import NodeId


PREFIX_DIGITS_MIN = 6
_ID_DIGITS = 32
_LISTED_MAX = 6


def named_nodes(status: ClusterStatus, name: str) -> list[MemberStatus]:
    """Return all nodes with a name; a reimaged machine has several."""
    return [node for node in status["nodes"] if node["name"] == name]


def shown_node_name(text: str, names: Collection[str]) -> str:
    """For a command that only reads: return the node that a host name means, or else the text.

    Raises:
        InvalidRequest: the host name matches several nodes.
    """
    meant = nodes_of_host(text, names)
    if len(meant) > 1:
        raise InvalidRequest(f"{text!r} is ambiguous; {host_name_hint(text, names)}")
    return meant[0] if meant else text


def find_node(
    status: ClusterStatus, text: str, *, allows_unknown: bool = False, hint: str = ""
) -> MemberStatus:
    """Return the matching node; there must be exactly one.

    With `allows_unknown`, a full ID that matches no node yields a placeholder. A host name that
    differs from a node's name is refused with that name, because a change must not hit another
    machine than the intended one.
    """
    matches = named_nodes(status, text)
    written = text.strip().lower()
    is_id = re.fullmatch(r"[0-9a-f]+", written) is not None
    if not matches and is_id and len(written) >= PREFIX_DIGITS_MIN:
        matches = [node for node in status["nodes"] if str(node["id"]).startswith(written)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        listed = "; ".join(_described(node) for node in matches[:_LISTED_MAX])
        more = f"; and {len(matches) - _LISTED_MAX} more" if len(matches) > _LISTED_MAX else ""
        raise InvalidRequest(f"{text!r} is ambiguous, use the id: {listed}{more}")
    if not (allows_unknown and is_id and len(written) == _ID_DIGITS):
        hint = host_name_hint(text, (node["name"] for node in status["nodes"])) or hint
        _raise_unknown(text, hint, is_short=is_id and len(written) < PREFIX_DIGITS_MIN)
    # Of a node that the agent has forgotten, only the ID is known.
    return cast("MemberStatus", {"id": written, "name": written, "rack": None, "state": "unknown"})


def _raise_unknown(text: str, hint: str, *, is_short: bool) -> NoReturn:
    prefix_note = f" (an id prefix needs at least {PREFIX_DIGITS_MIN} digits)" if is_short else ""
    advice = hint or "`esnode nodes` lists them"
    raise InvalidRequest(f"no node {text!r}{prefix_note}; {advice}")


def node_id_of(node: MemberStatus) -> "NodeId":
    """Parse a node's id.

    Raises:
        Malformed: the id is invalid.
    """
    from cluster.base.ids import NodeId

    return NodeId.parse(str(node["id"]))


def serial_of(node: MemberStatus) -> int:
    """The serial of the node's certificate."""
    text = certificate.get("serial") if (certificate := node.get("certificate")) else None
    if node.get("state") == MemberState.REMOVED:
        raise InvalidRequest(f"{node['name']} ({str(node['id'])[:8]}) was removed already")
    if not isinstance(text, str):
        raise InvalidRequest(f"the agent does not know the certificate of {node['name']} yet")
    return parse_serial(text)


def invite_serial_of(node: MemberStatus) -> int:
    """The serial of the invite that the node joined with."""
    text = certificate.get("invite") if (certificate := node.get("certificate")) else None
    if not isinstance(text, str):
        raise InvalidRequest(
            f"the invite of {node['name']} is unknown; pass --invite SERIAL as printed by `esnode "
            "cluster join` on that node"
        )
    return parse_serial(text)


def parse_serial(text: str) -> int:
    """Parse a hexadecimal certificate serial, with optional colons."""
    digits = text.strip().lower().removeprefix("0x").replace(":", "")
    if not re.fullmatch(r"[0-9a-f]{1,40}", digits) or int(digits, 16) == 0:
        raise InvalidRequest(
            f"{text!r} is not a serial: expected hexadecimal digits, as printed by "
            "`esnode cluster show-certificate`"
        )
    return int(digits, 16)


def _described(node: MemberStatus) -> str:
    return f"{node['id']} {node['name']} {node['state']} in {node['rack']}"
