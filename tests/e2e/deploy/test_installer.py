"""install.sh with small archives in a temporary root, and the linters of the release files."""

import os
import re
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.e2e.deploy.conftest import Packages, served
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.programs import write_program
from tests.support.harness.third_party.peer_processes import find_program

DEPLOY = REPOSITORY / "deploy"
OTHER_ARCH = "arm64" if Packages.arch == "amd64" else "amd64"


@pytest.fixture
def dist(tmp_path):
    """Build four archives. 1.0 and 2.0 work, 3.0 does not run, and 4.0 fails its checksum."""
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
    with served(dist) as url:
        install(root, f"{url}/", "--version", "1.0", "--no-service")

    assert "1.0" in run(root / "usr/local/bin/esnode")
    assert not (root / "usr/local/lib/systemd").exists()


def test_piped_script_of_a_release_installs_its_own_or_a_chosen_version(root, dist, tmp_path):
    find_program("curl")
    for version in ("1.0", "2.0"):
        (tmp_path / f"v{version}").symlink_to(dist)
    with served(tmp_path) as url:
        script = (DEPLOY / "install.sh").read_text()
        script = script.replace("URL='' RELEASE_VERSION=''", f"URL='{url}' RELEASE_VERSION='2.0'")
        (tmp_path / "install.sh").write_text(script)
        piped = ("sh", "-c", f'curl -fsSL {url}/install.sh | sh -s -- "$@"', "sh", "--root", root)

        assert "Installed esnode 2.0" in run(*piped)
        assert "Installed esnode 1.0" in run(*piped, "--version", "1.0", "--no-service")
        assert f"cannot read {url}/v9/SHA256SUMS" in run(*piped, "--version", "9", code=1)
        assert "Uninstalled" in run(*piped, "--uninstall")


def test_macos_gets_its_own_archive_and_no_units(root, dist, tmp_path):
    Packages(dist, "2.0").tar.rename(dist / "esnode-core-macos-aarch64.tar.gz")
    run("sh", "-c", "sha256sum *macos* > SHA256SUMS", cwd=dist)
    write_program(tmp_path, 'if [ "$1" = -s ]; then echo Darwin; else echo arm64; fi', "uname")
    macos = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}

    install(root, dist, env=macos)

    assert "2.0" in run(root / "usr/local/bin/esnode")
    assert [path.name for path in (root / "usr").iterdir()] == ["local"]
    assert not (root / "usr/local/lib/systemd").exists()
    install(root, "--uninstall", env=macos)
    assert files(root) == {}


@pytest.mark.parametrize(
    "lost", ["lib/esnode/*", "lib/esnode", "local/bin/esnode", "local/lib/systemd/system/*.socket"]
)
def test_damaged_installation_is_repaired_or_removed(root, dist, lost):
    install(root, dist, "--version", "1.0")
    intact = files(root)

    run("sh", "-c", f"rm -r {lost}", cwd=root / "usr")
    install(root, dist, "--version", "1.0")
    assert files(root) == intact

    run("sh", "-c", f"rm -r {lost}", cwd=root / "usr")
    install(root, "--uninstall")
    assert files(root) == {}


def test_package_removes_every_path_that_the_script_installs():
    script, package = (DEPLOY / "install.sh").read_text(), DEPLOY / "packaging/take-over.sh"
    paths = " ".join(re.findall(r"^(?:UNITS|LINKS)='([^']+)'", script, re.MULTILINE)).split()

    assert {path.name for path in DEPLOY.glob("systemd/*.s[eo]*")} <= set(paths)
    assert set(paths) <= set(package.read_text().replace(";", " ").split())


def test_lock_has_hashes_and_no_host_and_satisfies_the_project():
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    locks = {path.name: path.read_text() for path in DEPLOY.glob("lock/*.txt")}
    pins = dict(re.findall(r"^(\S+)==(\S+)", locks["requirements.txt"], re.MULTILINE))

    for name, text in locks.items():
        assert "://" not in text
        for entry in text.replace("\\\n", "").splitlines():
            assert re.search(r"(#|--hash=sha256:)[0-9a-f]{64}$", entry), f"{name}: {entry}"
    for needed in map(Requirement, project["dependencies"] + extras["meters"]):
        assert pins[needed.name.lower()] in needed.specifier, "run deploy/lock/update.sh"


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (". --version 2.0 --dry-run", 0, "would run"),
        (". --version 2.0 --dry-run", 0, "usr/local/share/man/man1/esnode.1.gz"),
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


def test_workflows_pass_actionlint():
    assert run(find_program("actionlint"), *REPOSITORY.glob(".github/workflows/*.yml")) == ""


def test_command_is_no_link_into_usr_lib_where_selinux_would_confine_it(root, dist, tmp_path):
    install(root, dist, "--version", "1.0")
    intact = files(root)
    command = root / "usr/local/bin/esnode"
    command.unlink()
    command.symlink_to("../../lib/esnode/bin/esnode")  # as 0.8.0 left it

    install(root, dist, "--version", "1.0")

    assert not command.is_symlink()
    assert files(root) == intact
    assert "1.0" in run(root.rename(tmp_path / "booted image") / "usr/local/bin/esnode")
