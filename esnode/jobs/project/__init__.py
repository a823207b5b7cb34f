"""Keeps the code and configuration of a job's project as they were submitted.

`rules` decides which files are kept, and what a start does about an edit. `recording` puts the
files that `selection` finds into the project's `store`, to which the job's spec refers
(`model/project`). At each start, `start` compares the files and asks for the submitted versions to
be mounted. `renewal` serves `job resume`, and `pruning` removes what no job needs.

All of this runs with the rights of the job's user: in `job submit`, in a child of the supervisor,
or in `supervisor/project_program`. The last two have no site packages, so import only the standard
library here.
"""
