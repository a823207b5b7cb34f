"""Prints the CycloneDX SBOM of a bundle: sbom.py CONDA_ENVIRONMENT BUNDLED_PYTHON TARGET."""

import json
import re
import sys
from collections.abc import Iterator
from importlib.metadata import distributions
from pathlib import Path, PurePosixPath
from typing import Any

BINARY = re.compile(r".*\.(so(\.\d+)*|dylib|dll|pem)")


def _component(kind: str, name: str, version: str, licence: str | None) -> dict[str, Any]:
    component: dict[str, Any] = {"type": "library", "name": name, "version": version}
    component["purl"] = f"pkg:{kind}/{name}@{version}"
    if licence:
        component["licenses"] = [{"license": {"name": licence}}]
    return component


def conda_components(environment: Path, python: Path) -> Iterator[dict[str, Any]]:
    """Yield the conda packages of which a binary or certificate store was bundled."""
    bundled = {path.name for path in python.rglob("*") if "site-packages" not in path.parts}
    for path in sorted(environment.glob("conda-meta/*.json")):
        record = json.loads(path.read_text())
        names = {PurePosixPath(file).name for file in record["files"]}
        if any(map(BINARY.fullmatch, names & bundled)):
            component = _component(
                "conda", record["name"], record["version"], record.get("license")
            )
            component["purl"] += f"?build={record['build']}&channel=conda-forge"
            if digest := record.get("sha256"):
                component["hashes"] = [{"alg": "SHA-256", "content": digest}]
            yield component


def wheel_components(python: Path) -> Iterator[dict[str, Any]]:
    """Yield the installed Python distributions."""
    for one in distributions(path=[str(next(python.rglob("site-packages")))]):
        classifiers = one.metadata.get_all("Classifier") or ()
        named = (line.rpartition(":: ")[2] for line in classifiers if line.startswith("License ::"))
        licence = one.metadata.get("License-Expression") or one.metadata.get("License")
        if not licence or "\n" in licence:  # some wheels put the whole text there
            licence = next(named, None)
        yield _component("pypi", re.sub(r"[-_.]+", "-", one.name).lower(), one.version, licence)


def main(environment: Path, python: Path, target: str) -> None:
    """Print the document. It has no time or serial number, so that builds are repeatable."""
    found = [*conda_components(environment, python), *wheel_components(python)]
    esnode = next(component for component in found if component["name"] == "esnode")
    found.remove(esnode)
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": esnode | {"type": "application", "description": target}},
        "components": sorted(found, key=lambda component: component["purl"]),
    }
    sys.stdout.write(json.dumps(document, indent=2) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3])
