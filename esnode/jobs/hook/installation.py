"""Copies the hook into a folder that can be put on `PYTHONPATH`."""

from pathlib import Path

from esnode.jobs.hook.esnode_hook.files import replace_file

_SOURCE = Path(__file__).parent
_PACKAGE = "esnode_hook"
_ENTRY_POINTS = {"entry_main.py": "__main__.py", "entry_sitecustomize.py": "sitecustomize.py"}


def install(folder: Path) -> None:
    """Copy the hook's files into `folder`, readable by every user. Safe to repeat.

    Raises:
        OSError: the folder cannot be written.
    """
    package = folder / _PACKAGE
    _make_readable_folders(package)
    folder.chmod(folder.stat().st_mode | 0o755)
    for source in sorted((_SOURCE / _PACKAGE).glob("*.py")):
        replace_file(package / source.name, source.read_bytes(), mode=0o644)
    for source_name, name in _ENTRY_POINTS.items():
        replace_file(folder / name, (_SOURCE / source_name).read_bytes(), mode=0o644)


def _make_readable_folders(folder: Path) -> None:
    if folder.is_dir():
        return
    _make_readable_folders(folder.parent)
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
