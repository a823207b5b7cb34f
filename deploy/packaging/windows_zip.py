"""Adds the commands to a Windows bundle, and zips it: windows_zip.py BUNDLE ZIP LEVEL."""

import io
import os
import sys
import time
import zipfile
from collections.abc import Iterable
from importlib.metadata import distribution
from importlib.resources import files
from pathlib import Path

SHEBANG = b"#!<launcher_dir>\\..\\python\\python.exe -I -B -X utf8\r\n"


def _zip(members: Iterable[tuple[str, bytes]], level: int) -> bytes:
    made_at = time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))[:6]
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        for name, content in members:
            member = zipfile.ZipInfo(name, made_at)
            member.external_attr = 0o100755 << 16
            archive.writestr(member, content, zipfile.ZIP_DEFLATED, level)
    return buffer.getvalue()


def _command(module: str, function: str) -> bytes:
    """Return a program as pip makes it, which finds Python relative to itself."""
    script = f"from {module} import {function}\n{function}()\n".encode()
    launcher = (files("distlib") / "t64.exe").read_bytes()
    return launcher + SHEBANG + _zip([("__main__.py", script)], 1)


def main(bundle: Path, output: Path, level: int) -> None:
    """Write the zip, with everything below `esnode/`."""
    (bundle / "bin").mkdir()
    for script in distribution("esnode").entry_points.select(group="console_scripts"):
        (bundle / f"bin/{script.name}.exe").write_bytes(_command(script.module, script.attr))
    paths = sorted(path for path in bundle.rglob("*") if path.is_file())
    members = ((path.relative_to(bundle.parent).as_posix(), path.read_bytes()) for path in paths)
    output.write_bytes(_zip(members, level))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]))
