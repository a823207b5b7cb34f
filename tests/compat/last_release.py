"""Runs a release's own end-to-end tests, unedited, against newer code.

Run `python -m tests.compat.last_release [--code VERSION] [PYTEST_ARGUMENT]...`.

The lists in `frozen/` only check that names still exist. These tests check the behaviour that
users' scripts rely on. They run in the release's source tree, with the newer code installed in
place of its packages. `last_release.toml` selects the files, and lists each accepted difference.

Every agent and command that a test starts runs the newer code. The test's own process imports the
release's packages, because its helpers use private names, which may change.
"""

import argparse
import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

from tests.architecture.source_files import PACKAGES
from tests.compat.release import COMMITS, LAST_RELEASE
from tests.support.harness.agent.agents import REPOSITORY

SETTINGS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
ACCEPTED_KINDS = ("corrected result", "wording", "private name", "deleted command")
LAUNCHERS = ("agent_forker.py", "command_forker.py", "faulty_agent.py")
"""These programs start the newer code by its private names, so they are taken from its tree."""


def _git(*words):
    return subprocess.check_output(["git", "-C", REPOSITORY, *words])


def _export(version, folder):
    """Write a release's files, or without a version those of the checkout."""
    if version:
        with tarfile.open(fileobj=io.BytesIO(_git("archive", COMMITS[version]))) as archive:
            archive.extractall(folder, filter="fully_trusted")
        return
    listed = _git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in listed.decode().split("\0"):
        if (REPOSITORY / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / name, folder / name)


def _build_tree(folder, code_version):
    tree, source = folder / "tree", folder / "source"
    _export(LAST_RELEASE, tree)
    _export(code_version, source)
    (folder / "released").mkdir()
    for package in PACKAGES:
        (tree / package).rename(folder / "released" / package)
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps"]
    subprocess.run([*pip, "--target", tree, source], check=True)

    for name in LAUNCHERS:
        program = Path("tests/support/programs", name)
        shutil.copy(source / program, tree / program)
    # Today's rules for records and skips apply to the release's tests too.
    plugins = "tests/support/plugins"
    shutil.copytree(REPOSITORY / plugins, tree / plugins, dirs_exist_ok=True)
    (folder / "shared").symlink_to(REPOSITORY.parent / "shared")
    # Some of the tests install still older releases from the history.
    (tree / ".git").write_bytes(b"gitdir: " + _git("rev-parse", "--absolute-git-dir"))
    folder.chmod(0o755)  # some run commands as other users
    return tree


def _selection(tree, version):
    """Return the pytest arguments that select a release's tests.

    Tests that are known to give a different, accepted result with newer code are left out.
    """
    paths = {path for pattern in SETTINGS["files"] for path in tree.glob(pattern)}
    files = {str(path.relative_to(tree)) for path in paths}
    omitted = []
    for test, difference in SETTINGS["accepted"].get(version, {}).items():
        assert difference["kind"] in ACCEPTED_KINDS, test
        print(f"Not run: {test}: {difference['kind']}: {difference['reason']}", flush=True)
        files.discard(test)
        omitted.append(f"--deselect={test}")
    return [*omitted, *sorted(files)]


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--code", choices=COMMITS, help="default: this checkout")
    options, arguments = parser.parse_known_args()

    with tempfile.TemporaryDirectory() as folder:
        tree = _build_tree(Path(folder), options.code)
        if not any(argument.startswith("tests/") for argument in arguments):
            arguments += _selection(tree, LAST_RELEASE)
        # The default import mode would put the tree ahead of the released packages.
        arguments += ["--slow", "--import-mode=append", "-o", f"pythonpath={folder}/released"]
        command = [sys.executable, "-m", "pytest", *arguments]
        return subprocess.run(command, cwd=tree, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
