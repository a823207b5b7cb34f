"""install.sh with small archives in a temporary root, and the linters of the release files."""

import functools
import http.server
import threading

import pytest

from tests.e2e.deploy.conftest import Packages
from tests.support.harness.agents import REPOSITORY
from tests.support.harness.peer_processes import find_program
from tests.support.harness.programs import write_program
from tests.support.harness.systemd_hosts import run

DEPLOY = REPOSITORY / "deploy"
OTHER_ARCH = "arm64" if Packages.arch == "amd64" else "amd64"


@pytest.fixture
def dist(tmp_path):
    """Versions 1.0 and 2.0; 3.0 does not run, and 4.0 was corrupted after its checksum was made."""
    folder = tmp_path / "my dist"
    (folder / "esnode/bin").mkdir(parents=True)
    run("cp", "-r", DEPLOY / "systemd", folder / "esnode")
    for version in ("1.0", "2.0", "3.0", "4.0"):
        script = "exit 126" if version == "3.0" else f"echo esnode, version {version}"
        write_program(folder / "esnode/bin", script, "esnode")
        run("tar", "-czf", Packages(folder, version).tar, "esnode", cwd=folder)
    run("sh", "-c", "sha256sum *.gz > SHA256SUMS", cwd=folder)
    Packages(folder, "4.0").tar.write_bytes(b"truncated")
    return folder


@pytest.fixture
def root(tmp_path):
    return tmp_path / "my root"


def install(root, *words, **options):
    return run("sh", DEPLOY / "install.sh", "--root", root, *words, **options)


def files(root):
    return {path: path.read_bytes() for path in root.rglob("*") if not path.is_dir()}


def test_install_upgrade_and_uninstall_keep_the_configuration(root, dist):
    install(root, Packages(dist, "1.0").tar)
    (root / "etc/esnode/esnode.toml").write_text("# mine")

    assert "Installed esnode 2.0" in install(root, dist, "--version=v2.0")
    assert "2.0" in run(root / "usr/local/bin/esnode")
    assert (root / "usr/local/lib/systemd/system/esnode-power.socket").is_file()
    assert "already installed" in install(root, dist, "--version", "2.0")

    install(root, "--uninstall")
    assert files(root) == {root / "etc/esnode/esnode.toml": b"# mine"}


def test_install_from_a_url_without_the_service(root, dist):
    find_program("curl", "wget")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=dist)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}/"
            install(root, url, "--version", "1.0", "--no-service")
        finally:
            server.shutdown()

    assert "1.0" in run(root / "usr/local/bin/esnode")
    assert not (root / "usr/local/lib/systemd").exists()


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (". --version 2.0 --dry-run", 0, "would run"),
        ("--uninstall --dry-run", 0, "would run"),
        (". --version 3.0", 1, "does not run here"),
        (". --version 4.0", 1, "checksum mismatch"),
        (". --version 2.0 --sha256 abc", 1, "checksum mismatch"),
        (". --version 9", 1, "does not list"),
        (f"esnode-2.0-linux-{Packages.arch}.tar.gz --version 2.1", 1, "contains version 2.0"),
        (f"esnode-2.0-linux-{Packages.arch}.tar.gz --version 2.1 --dry-run", 1, "not version 2.1"),
        (f"esnode-2.0-linux-{OTHER_ARCH}.tar.gz --sha256 abc --dry-run", 1, "another architecture"),
        ("missing", 1, "cannot read missing/SHA256SUMS"),
        (".", 2, "several versions"),
        ("", 2, "pass either SOURCE"),
        ("esnode.deb", 2, "package manager"),
        (". --version", 2, "needs a value"),
    ],
)
def test_a_dry_run_or_an_error_changes_nothing(root, dist, words, code, message):
    install(root, dist, "--version", "1.0")
    before = files(root)

    assert message in install(root, *words.split(), code=code, cwd=dist)
    assert files(root) == before


def test_the_files_of_a_package_are_not_touched(root):
    (root / "usr/lib/esnode").mkdir(parents=True)

    assert "use apt or dnf" in install(root, "--uninstall", code=1)


def test_the_scripts_pass_shellcheck():
    scripts = *DEPLOY.rglob("*.sh"), *DEPLOY.glob("packaging/debian/p*")
    assert run(find_program("shellcheck"), *scripts) == ""


def test_the_release_workflow_passes_actionlint():
    assert run(find_program("actionlint"), REPOSITORY / ".github/workflows/release.yml") == ""
