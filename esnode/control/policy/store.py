"""The profiles in force and their history, from a file, local applies and the operator log."""

import hashlib
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import trio

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.base.state_file import BlockingCalls, StateFile
from esnode.control.policy.dependencies import PolicyRefused
from esnode.control.policy.model import Profile
from esnode.control.policy.parser import PROFILE_BYTES_MAX, parse_profile
from esnode.federation.profile_records import KIND, decode_profile_record

LOCAL_PROFILES_MAX = 16
REVISIONS_MAX = 50
"""Per source, besides the revisions in force."""


class Source(StrEnum):
    """Where a profile came from. Of two profiles with one name, the later source here wins."""

    CLUSTER = "cluster"
    LOCAL = "local"
    FILE = "file"


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """One version of a profile."""

    source: Source
    name: str
    number: int
    """Counts the revisions of this name in this source, from 1."""
    text: str
    """Empty for a deletion."""
    by: str
    """Who applied the revision. For a profile from a file, this is the file's path."""
    at_unix_seconds: float

    @property
    def digest(self) -> str:
        """Identifies the text."""
        return hashlib.sha256(self.text.encode()).hexdigest()[:12]


class ProfileStore:
    """Keeps the last good revision of each profile in force, also across restarts."""

    def __init__(self, folder: Path) -> None:
        self._file = StateFile(folder / "profiles.json", list[Revision])
        self._reads = BlockingCalls()
        self._lock = trio.Lock()
        self._records: Sequence[SignedRecord] | None = None
        self._parsed: dict[str, Profile | str] = {}
        """The profile, or the error, by text."""
        self._source_errors: dict[Source, str] = {}
        self._file_text: str | None = None
        """The configured file's text at the last refresh; None if it was not read."""
        self.revisions: list[Revision] = []
        self.in_force: dict[str, tuple[Revision, Profile]] = {}
        """The winning valid revision of each profile, by name."""

    @property
    def errors(self) -> list[str]:
        """Why profiles were rejected or could not be stored."""
        invalid = [
            f"{source} profile {name}, revision {revision.number}: {error}"
            for source in Source
            for name, revision in self.latest(source).items()
            if isinstance(error := self._parse(revision.text), str)
        ]
        return list(filter(None, (*self._source_errors.values(), *invalid, self._file.error)))

    def latest(self, source: Source) -> dict[str, Revision]:
        """Return the newest revision of each of a source's profiles, unless it is a deletion."""
        newest = {item.name: item for item in self.revisions if item.source is source}
        return {name: revision for name, revision in newest.items() if revision.text}

    async def load(self) -> None:
        """Read the stored revisions."""
        self._adopt(await self._file.load())

    async def apply(self, text: str, by: str) -> Revision:
        """Store a local profile. Raises `BadDocument` or `PolicyRefused`."""
        name = parse_profile(text).name
        async with self._lock:
            self._refuse_if_from_file(name)
            local = self.latest(Source.LOCAL)
            if name in local and local[name].text == text:
                return local[name]
            if name not in local and len(local) >= LOCAL_PROFILES_MAX:
                raise PolicyRefused(f"This node has {LOCAL_PROFILES_MAX} profiles; delete one.")
            return await self._commit(self._next(Source.LOCAL, name, text, by))

    async def delete(self, name: str, by: str) -> Revision:
        """Remove a local profile. Raises `PolicyRefused`."""
        async with self._lock:
            if name not in self.latest(Source.LOCAL):
                self._refuse_if_from_file(name)
                if name in self.latest(Source.CLUSTER):
                    raise PolicyRefused(f"Profile {name} is cluster-wide; add --cluster.")
                raise PolicyRefused(f"No profile {name[:100]!r}; see `esnode policy status`.")
            return await self._commit(self._next(Source.LOCAL, name, "", by))

    async def refresh(self, path: str | None, records: Sequence[SignedRecord] | None) -> None:
        """Follow the configured file and the operator log; `records` is None while unknown."""
        async with self._lock:
            await self._follow_file(path)
            if records is not None and records is not self._records:
                self._records = records
                self._follow_log(records)
            await self._file.save(self.revisions)

    async def _follow_file(self, path: str | None) -> None:
        """Add a revision if the configured file has changed, and delete a profile that it
        dropped.
        """
        desired: dict[str, str] = {}
        previous = self._file_text
        self._file_text = None
        try:
            if path is not None:
                text = await self._reads.run(
                    lambda: read_file(path, PROFILE_BYTES_MAX, streams=False)
                )
                self._file_text = text
                if text == previous:
                    return
                desired[parse_profile(text).name] = text
        except (BadDocument, TimeoutError) as error:
            suffix = "; the last good profile stays in force" if self.latest(Source.FILE) else ""
            self._source_errors[Source.FILE] = f"{path}: {error}{suffix}"
            return
        self._source_errors.pop(Source.FILE, None)
        current = {name: revision.text for name, revision in self.latest(Source.FILE).items()}
        for name in current | desired:
            if current.get(name) != desired.get(name):
                revision = self._next(Source.FILE, name, desired.get(name, ""), path or "agent")
                self._adopt([*self.revisions, revision])

    def _follow_log(self, records: Sequence[SignedRecord]) -> None:
        """Rebuild the cluster's revisions from the whole operator log."""
        revisions = [item for item in self.revisions if item.source is not Source.CLUSTER]
        self._source_errors.pop(Source.CLUSTER, None)
        counts: dict[str, int] = {}
        for record in (signed.record for signed in records):
            if not isinstance(record.statement, OpaqueCommand) or record.statement.kind != KIND:
                continue
            try:
                name, text = decode_profile_record(record.statement.body)
            except Malformed as error:
                self._source_errors[Source.CLUSTER] = f"operator record {record.sequence}: {error}"
                continue
            counts[name] = counts.get(name, 0) + 1
            revisions.append(
                Revision(
                    source=Source.CLUSTER,
                    name=name,
                    number=counts[name],
                    text=text,
                    by=f"operator {record.signed_by.short}",
                    at_unix_seconds=record.written_unix_seconds,
                )
            )
        self._adopt(revisions)

    def _refuse_if_from_file(self, name: str) -> None:
        if revision := self.latest(Source.FILE).get(name):
            raise PolicyRefused(
                f"Profile {name} comes from efficiency_profile_path; edit {revision.by} instead."
            )

    def _next(self, source: Source, name: str, text: str, by: str) -> Revision:
        """Return a profile's next revision, without storing it."""
        same = (item for item in self.revisions if (item.source, item.name) == (source, name))
        number = 1 + max((revision.number for revision in same), default=0)
        return Revision(
            source=source,
            name=name,
            number=number,
            text=text,
            by=by,
            at_unix_seconds=unix_seconds(),
        )

    async def _commit(self, revision: Revision) -> Revision:
        with trio.CancelScope(shield=True):  # the client may disconnect
            if not await self._file.save([*self.revisions, revision]):
                raise PolicyRefused(f"Nothing was changed: {self._file.error}")
            self._adopt([*self.revisions, revision])
        return revision

    def _adopt(self, revisions: list[Revision]) -> None:
        """Select the revisions in force and drop old history.

        Of two sources with the same profile name, the later one in `Source` wins. Each source keeps
        its last `REVISIONS_MAX` revisions, and also an older one that is the newest valid revision
        of a name that it has not deleted.
        """
        self.revisions = []
        self.in_force = {}
        for source in Source:
            history = [revision for revision in revisions if revision.source is source]
            decided: set[str] = set()
            retained = set(history[-REVISIONS_MAX:])
            # The newest deletion or valid revision of each name decides. Invalid ones are skipped.
            for revision in reversed(history):
                if revision.name in decided:
                    continue
                if not revision.text:
                    decided.add(revision.name)
                elif isinstance(profile := self._parse(revision.text), Profile):
                    decided.add(revision.name)
                    retained.add(revision)
                    self.in_force[revision.name] = revision, profile
            self.revisions += [revision for revision in history if revision in retained]
        texts = {revision.text for revision in self.revisions}
        self._parsed = {text: parsed for text, parsed in self._parsed.items() if text in texts}

    def _parse(self, text: str) -> Profile | str:
        """Return the profile, or the error message if the text is invalid. Results are cached."""
        if text not in self._parsed:
            try:
                self._parsed[text] = parse_profile(text)
            except BadDocument as error:
                self._parsed[text] = str(error)
        return self._parsed[text]
