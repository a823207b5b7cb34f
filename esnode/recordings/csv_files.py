"""Reads GPU power from log files, with the default options."""

from esnode.recordings._log_files import PIPE_BYTES_MAX

FILES_BYTES_MAX = PIPE_BYTES_MAX
"""Applies only to a pipe."""
