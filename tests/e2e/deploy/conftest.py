"""Packages for the slow tests. Set PACKAGES_DIR to test an earlier build.

RELEASED_PACKAGES_DIR does the same for the last release's deb.
"""

import functools
import http.server
import os
import platform
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from esnode import __version__
from tests.compat.release import COMMITS
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.peer_processes import find_program


class Packages:
    arch = "arm64" if platform.machine() == "aarch64" else "amd64"

    def __init__(self, folder, version):
        self.folder, self.version = folder, version
        self.tar = folder / f"esnode-{version}-linux-{self.arch}.tar.gz"
        self.deb = folder / f"esnode_{version}_{self.arch}.deb"
        self.rpm = folder / f"esnode-{version}-1.{platform.machine()}.rpm"


@contextmanager
def served(folder):
    """Yield the URL of a folder on loopback."""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture(scope="session")
def packages(tmp_path_factory):
    if built := os.environ.get("PACKAGES_DIR"):
        return Packages(Path(built).resolve(), __version__)
    for program in ("micromamba", "dpkg-deb", "rpmbuild"):
        find_program(program)
    folder = tmp_path_factory.mktemp("dist")
    run(REPOSITORY / "deploy/build.sh", "--fast", "--out", folder)
    return Packages(folder, __version__)


@pytest.fixture(scope="session")
def released_packages(tmp_path_factory):
    """The deb of the last release, built by that release's own script."""
    version = next(version for version in reversed(COMMITS) if version != __version__)
    if built := os.environ.get("RELEASED_PACKAGES_DIR"):
        return Packages(Path(built).resolve(), version)
    for program in ("git", "micromamba", "dpkg-deb"):
        find_program(program)
    if run("git", "-C", REPOSITORY, "cat-file", "-e", COMMITS[version], code=None):
        pytest.skip(f"{version} is not in this checkout; run `git fetch --unshallow`")
    source = tmp_path_factory.mktemp("released")
    run("git", "clone", "--shared", "--no-checkout", REPOSITORY, source)
    run("git", "-C", source, "checkout", COMMITS[version])
    run(source / "deploy/build.sh", "--fast", "--arch", Packages.arch, "--format", "deb")
    return Packages(source / "dist", version)


@pytest.fixture(scope="session")
def bundle(packages, tmp_path_factory):
    """The folder into which the release's tar.gz was unpacked."""
    run("tar", "-xf", packages.tar, "-C", folder := tmp_path_factory.mktemp("bundle"))
    return folder / "esnode"


@pytest.fixture(scope="session")
def newer_packages(packages, tmp_path_factory):
    """Copies of the built deb and tar.gz with a higher version number, for tests of upgrades."""
    newer = Packages(tmp_path_factory.mktemp("newer"), f"{__version__}.1")
    script = f"""
        dpkg-deb --raw-extract {packages.deb} root
        sed -i 's/{packages.version}/{newer.version}/' root/DEBIAN/control \
            root/usr/lib/esnode/python/lib/python*/site-packages/esnode/__init__.py
        dpkg-deb -Znone --build root {newer.deb}
        tar -C root/usr/lib -c esnode | gzip -1 > {newer.tar}
        rm -r root
        sha256sum esnode* > SHA256SUMS
    """
    run("sh", "-ec", script, cwd=newer.folder)
    return newer
