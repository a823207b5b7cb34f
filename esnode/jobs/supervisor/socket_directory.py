"""Removes the directory that holds the sockets of an attempt's tmux and screen."""

import os

PREFIX = "/tmp/esnode-job-"
"""A socket's path is limited to 107 bytes, which one in the state directory can exceed."""


def remove_directory(path: str, uid: int) -> None:
    """Remove a socket directory of this user, as far as possible. Blocks."""
    try:
        is_socket_directory = path.startswith(PREFIX) and "/" not in path.removeprefix(PREFIX)
        # After a reboot, another user may have taken the name. Neither removal follows a link.
        if not is_socket_directory or os.lstat(path).st_uid != uid:
            return
        if os.listdir(path):
            import shutil  # late, because most supervisors never need its memory

            shutil.rmtree(path)
        else:
            os.rmdir(path)
    except OSError, ImportError, RecursionError:
        return
