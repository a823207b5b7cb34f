"""Finds and loads an operator's keys. They are in ``~/.config/esnode/CLUSTER`` by default."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

from esnode.sdk.base.errors import InvalidRequest

if TYPE_CHECKING:
    # Re-exported for annotations: the CLI may not import the modules that sign.
    from cluster.identity.credentials import OperatorCredentials
    from cluster.identity.enrolment import AuthorityKeys


def config_home() -> Path:
    """Return the user's XDG configuration directory."""
    configured = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    if configured.is_absolute():  # the XDG Base Directory spec ignores relative paths
        return configured
    home = os.environ.get("HOME")
    try:
        return (Path(home) if home else Path.home()) / ".config"
    except RuntimeError:
        raise InvalidRequest("this user has no home directory; pass --operator-dir") from None


def load_keys(
    operator_dir: str | Path | None, cluster_name: str | None
) -> "tuple[Path, OperatorCredentials]":
    """Load the selected operator keys, or the only ones present.

    Raises:
        CredentialsError: a file is missing, corrupt, foreign or accessible to other users.
    """
    from cluster.identity.credentials import load_operator

    path = Path(operator_dir) if operator_dir else _find_keys(cluster_name)
    keys = load_operator(path)
    if cluster_name is not None and keys.authority.name != cluster_name:
        raise InvalidRequest(
            f"{path}: holds the keys of cluster {keys.authority.name}, not of {cluster_name}"
        )
    return path, keys


def _find_keys(cluster_name: str | None) -> Path:
    from cluster.base.files import AUTHORITY_CERTIFICATE, CredentialsError, authority_folder
    from cluster.base.ids import parse_cluster_name

    home = config_home()
    if cluster_name is not None:
        return authority_folder(home, parse_cluster_name(cluster_name))
    parent = home / "esnode"
    try:
        folders = sorted(
            path
            for path in parent.iterdir()
            if not path.name.startswith(".") and os.path.lexists(path / AUTHORITY_CERTIFICATE)
        )
    except FileNotFoundError:
        folders = []
    except OSError as error:
        raise CredentialsError(f"{parent}: {error.strerror}") from error
    if not folders:
        raise InvalidRequest(
            f"no operator keys in {parent}. They are in the home directory of whoever ran `esnode "
            "cluster init`: run this command as that user on that machine (with sudo, if it was "
            "root), or pass --operator-dir. With the keys on a laptop, add `--socket ssh://NODE`. "
            "If that machine is lost, use the one that has a copy of the keys, or restore them "
            "from its disk. Without any copy, create a new cluster: see "
            "docs/cluster/membership.md#lost-keys"
        )
    if len(folders) > 1:
        names = ", ".join(path.name for path in folders)
        raise InvalidRequest(
            f"keys of several clusters in {parent}: {names}; choose with --cluster or, for a job "
            f"command, with --operator-dir {parent}/NAME"
        )
    return folders[0]


def require_authority(path: Path, keys: "OperatorCredentials", advice: str) -> "AuthorityKeys":
    """Return the authority key; `advice` ends the error message if it is missing."""
    if keys.authority_keys is None:
        raise InvalidRequest(f"{path}: authority.key is missing; {advice}")
    return keys.authority_keys
