"""On-disk steps of joining, renewing and leaving, shared by the agent and the CLI.

A node that leaves keeps its key. File errors raise `CredentialsError`.
"""

import os
from pathlib import Path

from cluster.base.durable import StorageError
from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError, node_folder, replace_file
from cluster.base.ids import NodeName
from cluster.base.signatures import RandomBytes
from cluster.identity.credentials import load_node, save_node, save_renewal
from cluster.identity.enrolment import NodeKeys, OpenedInvite, join, renew

LEFT = "left"
"""Marker file in the identity directory of a node that has left."""
_NAME_SHARED = "name-shared"
"""Beside that marker, if another member had the same name then."""


class EnrolmentRefused(PeerFault):
    """A join or renewal conflicts with this machine's current identity."""


def is_node(folder: Path) -> bool:
    """Whether an identity directory exists, valid or not."""
    return os.path.lexists(folder)


def has_left(folder: Path) -> bool:
    """Whether the node has left its cluster."""
    return os.path.lexists(folder / LEFT)


def mark_left(folder: Path, *, by: str = "") -> None:
    """Create the marker that makes the agent start standalone. Its second line names the user."""
    lines = f"left; `esnode cluster join` comes back\n{by}\n"
    replace_file(folder / LEFT, lines.encode(errors="replace"))


def allow_renaming(folder: Path) -> None:
    """Record that another node shares this node's name, so that it may join under a new one."""
    replace_file(folder / _NAME_SHARED, b"")


def left_by(folder: Path) -> str | None:
    """Return the user who made the node leave, if the marker names one."""
    try:
        text = (folder / LEFT).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    return text.partition("\n")[2].strip() or None


def unmark_left(folder: Path) -> None:
    """Remove the marker, so that the agent starts as a cluster member."""
    try:
        (folder / _NAME_SHARED).unlink(missing_ok=True)
        (folder / LEFT).unlink(missing_ok=True)
    except OSError as error:
        raise CredentialsError(f"{folder / LEFT}: {error.strerror}") from error


def archive_identity(state_folder: Path, *, now_unix_seconds: int) -> None:
    """Archive an identity and delete its cluster state, to allow a new key."""
    from cluster.node.state_store import delete_cluster_state

    folder = node_folder(state_folder)
    try:
        folder.rename(folder.with_name(f"{folder.name}.withdrawn-{now_unix_seconds}"))
        delete_cluster_state(state_folder)
    except OSError as error:
        raise CredentialsError(f"{folder}: {error.strerror}") from None
    except StorageError as error:
        raise CredentialsError(str(error)) from None


def enrol_node(
    folder: Path,
    invite: OpenedInvite,
    name: NodeName,
    *,
    now_unix_seconds: int,
    random_bytes: RandomBytes,
) -> NodeKeys:
    """Enrol this machine. A node that left rejoins with its existing key.

    A node that left while another member had its name may take a new name, and gets a new key.

    Raises:
        EnrolmentRefused: the machine is already a member, or had another name or cluster.
        PeerFault: the invite is invalid.
    """
    if not is_node(folder):
        node = join(invite, name, now_unix_seconds=now_unix_seconds, random_bytes=random_bytes)
        save_node(folder, node)
        return node
    stored_keys = load_node(folder)
    old_name = stored_keys.identity.name
    is_other = invite.authority.cluster_id != stored_keys.authority.cluster_id
    is_renamed = name != old_name
    is_renamed_member = is_renamed and not is_other
    if not has_left(folder):
        # Only a member can be drained, so this is the last moment to say so.
        renaming = f". To rename it, run `esnode cluster drain {old_name}` before it leaves"
        raise EnrolmentRefused(
            f"{_describe_node(stored_keys)} already; its keys are in {folder}. To join again, as "
            "after a join that no member admitted, run `esnode cluster leave` first"
            f"{renaming if is_renamed_member else ''}"
        )
    # Otherwise a mistyped name would cost a node its key, and with it its power shares.
    if is_renamed_member and os.path.lexists(folder / _NAME_SHARED):
        node = join(invite, name, now_unix_seconds=now_unix_seconds, random_bytes=random_bytes)
        archive_identity(folder.parent, now_unix_seconds=now_unix_seconds)
        save_node(folder, node)
        return node
    if is_other or is_renamed:
        handover = (
            f". After the join, give {name} the place of {old_name} with `esnode cluster recover "
            f"{old_name} --powered-off --replace-with {name}`; the machine itself stays on"
        )
        raise EnrolmentRefused(
            f"{_describe_node(stored_keys)}, which it has left; "
            f"to join {invite.authority.name} as {name}, move "
            f"{folder} away first{handover if is_renamed_member else ''}"
        )
    node = renew_local_node(
        folder, invite, now_unix_seconds=now_unix_seconds, random_bytes=random_bytes
    )
    unmark_left(folder)
    return node


def load_local_node(folder: Path) -> NodeKeys:
    """Load this machine's credentials. Raises `EnrolmentRefused` if it never joined a cluster."""
    if not is_node(folder):
        raise EnrolmentRefused(
            "this machine is not in a cluster; run `esnode cluster join` with a TOKEN"
        )
    return load_node(folder)


def renew_local_node(
    folder: Path, invite: OpenedInvite, *, now_unix_seconds: int, random_bytes: RandomBytes
) -> NodeKeys:
    """Renew and save this machine's certificate.

    Raises:
        PeerFault: the machine never joined, or the invite is invalid for its cluster, rack or name.
    """
    stored_keys = load_local_node(folder)
    if invite.rights.racks and stored_keys.identity.rack not in invite.rights.racks:
        raise EnrolmentRefused(
            f"{_describe_node(stored_keys)} in rack {stored_keys.identity.rack}, "
            f"but the invite is for rack {invite.rights.racks[0]}; "
            "to change racks, leave and join with a new key"
        )
    node = renew(stored_keys, invite, now_unix_seconds=now_unix_seconds, random_bytes=random_bytes)
    save_renewal(folder, node)
    return node


def _describe_node(node: NodeKeys) -> str:
    authority = node.authority
    return (
        f"this machine is {node.identity.name} of cluster {authority.name} "
        f"({authority.cluster_id.short})"
    )
