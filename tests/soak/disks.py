"""Small loop-mounted file systems that a test can fill.

A tmpfs would not do: an agent that finds its state on a tmpfs does not trade watts with its peers.
"""

import os
import shutil
import subprocess
from pathlib import Path

DISK_BYTES = 16 << 20
PIECES_BYTES = (1 << 20, 4096, 1)
"""The write sizes that fill a disk. The small ones use up the space that large ones leave."""
FILL = "fill"
OPTIONS = ("-q", "-m", "0", "-b", "1024", "-O", "^has_journal")
"""Options for mkfs.ext4: no blocks reserved for root, small blocks, and no journal."""


def why_unavailable(folder: Path) -> str:
    """Return the reason why loop mounts are unavailable here; empty if they work."""
    if os.geteuid() != 0:
        return "mounting needs root"
    missing = [name for name in ("mkfs.ext4", "unshare", "mount") if shutil.which(name) is None]
    if missing:
        return f"{', '.join(missing)}: no such program"
    image = folder / "probe.img"
    make_image(image)
    at = folder / "probe"
    at.mkdir()
    tried = subprocess.run(
        ["unshare", "--mount", "mount", "-o", "loop", image, at],
        capture_output=True,
        text=True,
        check=False,
    )
    image.unlink()
    return "" if tried.returncode == 0 else f"no loop device: {tried.stderr.strip()}"


def make_image(image: Path) -> None:
    """Create a file that holds an empty ext4 file system."""
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", *OPTIONS, image], check=True, capture_output=True)


def mount(image: Path, at: Path) -> None:
    """Mount the image in this process's mount namespace."""
    at.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-o", "loop", image, at], check=True, capture_output=True)
    at.chmod(0o700)


def fill(at: Path) -> None:
    """Write a file until the disk has no free block."""
    with (at / FILL).open("wb", buffering=0) as file:
        for piece in PIECES_BYTES:
            try:
                while True:
                    file.write(b"\0" * piece)
            except OSError:
                continue


def free(at: Path) -> None:
    """Delete the file that `fill` wrote."""
    (at / FILL).unlink(missing_ok=True)
