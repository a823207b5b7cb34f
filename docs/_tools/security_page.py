"""An MkDocs hook that publishes the repository's `SECURITY.md` as a page of the site."""

from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

SOURCE = Path(__file__).resolve().parents[2] / "SECURITY.md"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the page, with its links made relative to the manual."""
    text = SOURCE.read_text(encoding="utf-8").replace("](docs/", "](")
    files.append(File.generated(config, "security.md", content=text))
    return files
