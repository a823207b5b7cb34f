"""Copied into Windows' Python as `sitecustomize`: works around a call that Wine 8 lacks."""

from trio._core import _io_windows

_get_underlying_socket = _io_windows._get_underlying_socket
# Wine has no layered socket providers, so SIO_BSP_HANDLE_SELECT would equal SIO_BASE_HANDLE.
_io_windows._get_underlying_socket = lambda sock, which=None: _get_underlying_socket(sock)
