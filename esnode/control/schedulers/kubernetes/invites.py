"""Selects a node's invite from a mounted Secret, and finds members to join through.

An *invite* is a signed token that lets a node join the esnode cluster in certain racks. Under
Kubernetes, all agents mount one Secret, whose keys are named `rack.RACK` or `node.NODE`. A
*founding* invite lets its node start a new cluster. `fold_name` normalizes a name for comparison.
"""

import random
from pathlib import Path

from cluster.base.errors import PeerFault
from cluster.base.ids import parse_node_name
from cluster.identity.admission_rules import check_time
from cluster.identity.enrolment import open_invite
from cluster.identity.tokens import TOKEN_CHARACTERS_MAX, InviteToken, parse_token
from cluster.identity.validity import WARNING_SECONDS
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.base.inputs.names import fold_name
from esnode.base.times import utc_text
from esnode.control.schedulers.kubernetes.client import KubernetesClient, Object

MEMBER_LABEL = "esnode.io/member"
"""On each node whose agent is a cluster member."""
_LISTED_MAX = 20
_SEEDS_MAX = 3
_SHORT_WARNING_SECONDS = 7 * 86_400
"""For an invite of under 60 days, which would otherwise warn for most of its life."""


def secret_files(folder: Path) -> dict[str, Path]:
    """Return the keys of a mounted Secret."""
    return {fold_name(path.name): path for path in folder.glob("[!.]*")}


def select_invite(
    folder: Path, node: Object, rack_label: str, *, may_found: bool, now_unix_seconds: int
) -> InviteToken:
    """Return the first usable invite of `node.NODE` and `rack.RACK`.

    Raises:
        PeerFault: the node has no rack label, or no invite is usable.
    """
    name = node["metadata"]["name"]
    rack = node["metadata"].get("labels", {}).get(rack_label)
    if not rack:
        raise PeerFault(f"{name} has no rack; run `kubectl label node {name} {rack_label}=RACK`")
    rack = fold_name(rack)
    files = secret_files(folder)
    problem = f"no invite for rack {rack}; add rack.{rack} to the invite Secret"
    for path in filter(None, (files.get(f"node.{name}"), files.get(f"rack.{rack}"))):
        try:
            token = parse_token(read_file(str(path), 2 * TOKEN_CHARACTERS_MAX).strip())
            rights = open_invite(token).rights
        except (BadDocument, PeerFault) as error:
            raise PeerFault(f"{path}: {error}") from None
        if rights.terms.may_found and not may_found:
            continue  # a reimaged founder must not start a second cluster
        if rack not in rights.racks:
            problem = (
                f"{path} is an invite to rack {', '.join(rights.racks)}, but {name} is labelled "
                f"{rack}; correct the label or the invite"
            )
        elif refused := check_time(rights, parse_node_name(name), now_unix_seconds):
            problem = f"{path}: {refused.line}"
        else:
            return token
    raise PeerFault(problem)


def expiring_invite(path: Path, now_unix_seconds: float) -> Condition | None:
    """Return a warning if the invite is invalid, has expired, or expires within a month."""
    try:
        token = parse_token(read_file(str(path), 2 * TOKEN_CHARACTERS_MAX).strip())
        rights = open_invite(token).rights
    except BadDocument, PeerFault:
        problem = "is invalid"
    else:
        until = rights.terms.admit_until_unix_seconds or 0
        is_short = until - rights.window.begin_unix_seconds < 2 * WARNING_SECONDS
        if until - now_unix_seconds > (_SHORT_WARNING_SECONDS if is_short else WARNING_SECONDS):
            return None
        problem = f"{'expires' if until > now_unix_seconds else 'expired'} at {utc_text(until)}"
    message = f"The invite {path.name} {problem}; new and reimaged nodes need it to join"
    return Condition.of(ConditionKind.INVITE_EXPIRING, message, path.name)


async def find_members(client: KubernetesClient, port: int) -> tuple[str, ...]:
    """Return the addresses of a few other members, ready nodes first. Raises `KubernetesError`."""
    params = {
        "labelSelector": MEMBER_LABEL,
        "fieldSelector": f"metadata.name!={client.settings.node_name}",
        "limit": _LISTED_MAX,
    }
    nodes = (await client.request("GET", "/api/v1/nodes", params=params))["items"] or []
    random.Random().shuffle(nodes)
    hosts = [host for node in sorted(nodes, key=_is_down) if (host := _address_of(node))]
    return tuple(
        f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host in hosts[:_SEEDS_MAX]
    )


def _is_down(node: Object) -> bool:
    conditions = node["status"].get("conditions", ())
    return not any(
        (condition["type"], condition["status"]) == ("Ready", "True") for condition in conditions
    )


def _address_of(node: Object) -> str:
    addresses = node["status"].get("addresses", ())
    return next(
        (address["address"] for address in addresses if address["type"] == "InternalIP"), ""
    )
