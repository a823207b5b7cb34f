"""Tests the files that are published for a release.

They must build reproducibly from locked dependencies, be complete, and install from their download
URL.
"""

import gzip
import json
import re
import shutil
import struct
import sys
import tarfile

import pytest

from tests.e2e.deploy.conftest import Packages, served
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.peer_processes import find_program

pytestmark = [pytest.mark.slow, pytest.mark.process]

MACH_O_ARM64 = struct.pack("<II", 0xFEEDFACF, 0x0100000C)


def checksums(folder):
    lines = (folder / "SHA256SUMS").read_text().splitlines()
    return {name: checksum for checksum, name in map(str.split, lines)}


def test_second_build_is_identical_and_installs_from_its_release_url(packages, tmp_path):
    out = tmp_path / f"v{packages.version}"
    with served(tmp_path) as url:
        options = ("--fast", "--arch", Packages.arch, "--release-url", url, "--out", out)
        run(REPOSITORY / "deploy/build.sh", *options, umask=0o077)
        piped = f"curl -fsSL {url}/{out.name}/install.sh | sh -s -- --root {tmp_path}/root"

        assert f"Installed esnode {packages.version}" in run("sh", "-c", piped)
        assert "already installed" in run("sh", "-c", f"{piped} --version {packages.version}")
    assert (tmp_path / "root/usr/local/share/man/man1/esnode.1.gz").is_file()
    second, first = checksums(out), checksums(packages.folder)
    assert len(second) == 12
    assert [name for name in second if second[name] != first[name]] == ["install.sh"]


@pytest.mark.parametrize(
    ("lock", "code", "message"),
    [("python-*.txt", 2, "its checksum differs"), ("requirements.txt", 1, "Hash mismatch")],
)
def test_download_that_differs_from_the_lock_stops_the_build(tmp_path, lock, code, message):
    find_program("micromamba")
    shutil.copytree(REPOSITORY / "deploy", tmp_path / "deploy")
    shutil.copy(REPOSITORY / ".python-version", tmp_path)
    for path in tmp_path.glob(f"deploy/lock/{lock}"):
        path.write_text(re.sub(r"[0-9a-f]{64}", "0" * 64, path.read_text()))
    command = (tmp_path / "deploy/build.sh", "--format", "tar", "--out", tmp_path / "out")

    private_cache = f"CONDA_PKGS_DIRS={tmp_path}/cache"

    assert message in run("env", "SOURCE_DATE_EPOCH=1", private_cache, *command, code=code)
    assert list((tmp_path / "out").iterdir()) == []


def test_sbom_lists_the_locked_versions_and_is_in_the_checksums(packages, bundle):
    name = f"esnode-{packages.version}-linux-{packages.arch}.cdx.json"
    sbom = json.loads((packages.folder / name).read_text())
    purls = {component["purl"].partition("?")[0] for component in sbom["components"]}
    lock = (REPOSITORY / "deploy/lock/requirements.txt").read_text()
    pins = {f"pkg:pypi/{pin}" for pin in re.findall(r"(?m)^\S+@\S+", lock.replace("==", "@"))}
    openssl = run(bundle / "python/bin/python3", "-Ic", "import ssl; print(ssl.OPENSSL_VERSION)")

    assert name in checksums(packages.folder)
    assert {purl for purl in purls if purl.startswith("pkg:pypi/")} == pins
    assert f"pkg:conda/openssl@{openssl.split()[1]}" in purls
    assert not any(purl.startswith("pkg:conda/tk@") for purl in purls)


def test_packages_carry_the_man_page_and_completions(packages, bundle):
    page = gzip.decompress((bundle / "share/man/man1/esnode.1.gz").read_bytes()).decode()
    script = f"""
        source {bundle}/share/bash-completion/completions/esnode
        COMP_WORDS=(esnode pow) COMP_CWORD=1
        _esnode_completion {bundle}/bin/esnode; echo $COMPREPLY
    """

    assert run(find_program("groff"), "-man", "-Tutf8", "-ww", "-z", input=page) == ""
    assert '.SS "esnode power budget set"' in page
    assert run("bash", "-c", script) == "power\n"
    for listing in (run("dpkg-deb", "-c", packages.deb), run("rpm", "-qlp", packages.rpm)):
        for name in ("man1/esnode.1.gz", "completions/esnode", "_esnode", "esnode.fish"):
            assert re.search(rf"/usr/share/\S*{name}$", listing, re.MULTILINE)


@pytest.mark.parametrize(
    ("versions", "unmet"),
    [
        pytest.param("glibc 2.28 kernel 4.18 systemd 239", ["kernel", "systemd"], id="rhel8"),
        pytest.param("glibc 2.34 kernel 5.14 systemd 252", [], id="rhel9"),
        pytest.param("glibc 2.31 kernel 5.14 systemd 249", [], id="sles15"),
        pytest.param("glibc 2.34", [], id="container"),
    ],
)
def test_rpm_requires_its_minimum_versions(packages, tmp_path, versions, unmet):
    provides = re.sub(r"(\w+) ([\d.]+)", r"\1 = \2,", versions)
    (tmp_path / "base.spec").write_text(
        "Name: base\nVersion: 1\nRelease: 1\nSummary: Base\nLicense: MIT\nBuildArch: noarch\n"
        f"Provides: {provides} /bin/sh\n%description\n%files\n"
    )
    run("rpmbuild", "-bb", "--define", f"_topdir {tmp_path}", tmp_path / "base.spec")
    rpm = ("rpm", "--dbpath", tmp_path / "database", "--install", "--justdb")
    run(*rpm, *tmp_path.glob("RPMS/*/*.rpm"))

    output = run(*rpm, "--test", packages.rpm, code=1 if unmet else 0)

    assert re.findall(r"(\w+) >= .* is needed", output) == unmet


def test_linux_bundle_needs_no_glibc_after_2_28(bundle):
    binaries = [bundle / "python/bin/python3", *bundle.glob("python/**/*.so*")]
    symbols = run(find_program("readelf"), "--version-info", *binaries)

    assert max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", symbols))) <= 28


def test_sdist_runs_its_own_tests(packages, tmp_path):
    run("tar", "-xf", packages.folder / f"esnode-{packages.version}.tar.gz", "-C", tmp_path)
    source = tmp_path / f"esnode-{packages.version}"
    environment = ("env", "-u", "PYTEST_ADDOPTS", f"PYTHONPATH={source}")
    pytest_there = (*environment, sys.executable, "-m", "pytest", "-q")

    assert "tests/unit/esnode/" in run(*pytest_there, "--collect-only", cwd=source)
    assert " passed" in run(*pytest_there, "tests/unit/esnode/base", cwd=source)


def test_macos_archive_has_the_libraries_that_it_loads_and_no_build_path(packages):
    with tarfile.open(packages.folder / "esnode-core-macos-aarch64.tar.gz") as archive:
        files = {one.name: archive.extractfile(one).read() for one in archive if one.isfile()}
    binaries = b"".join(data for data in files.values() if data.startswith(MACH_O_ARM64))
    loaded = set(re.findall(rb"@rpath/(lib[\w.+-]+\.dylib)\0", binaries))

    assert files["esnode/python/bin/python3"].startswith(MACH_O_ARM64)
    assert b"libssl.3.dylib" in loaded
    assert loaded <= {name.rpartition("/")[2].encode() for name in files}
    assert not [name for name, data in files.items() if data.startswith(b"\x7fELF")]
    assert b"/macos-aarch64/conda" not in binaries
