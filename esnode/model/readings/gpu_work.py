"""Tells the processes that occupy a GPU from those of a desktop or an idle service."""

_GIB = 1024**3
_DESKTOP_BYTES_MAX = _GIB
"""An idle desktop program with more GPU memory is work."""
_DISPLAY_SERVER_BYTES_MAX = 3 * _GIB
"""A display server holds the buffers of every window on every monitor."""
_DISPLAY_SERVERS = ("Xorg", "Xwayland", "gnome-shell", "kwin_", "plasmashell", "Hyprland", "sway")
MPS_SERVER = "nvidia-cuda-mps"
_STANDING_SERVICES = (MPS_SERVER, "gnome-remote-de", "sunshine", "rustdesk", "nxnode")
"""These keep a compute context while they have no client. Linux cuts names to 15 characters."""


def is_background(name: str, used_bytes: int, *, has_graphics_context: bool) -> bool:
    """Whether a process leaves an idle GPU free for a job."""
    if name.startswith(_DISPLAY_SERVERS):
        return used_bytes <= _DISPLAY_SERVER_BYTES_MAX
    is_desktop = has_graphics_context or name.startswith(_STANDING_SERVICES)
    return is_desktop and used_bytes <= _DESKTOP_BYTES_MAX
