"""A job's account, which is one of its user's Unix groups."""

from cluster.base import system
from esnode.base.inputs.errors import shortened_list
from esnode.jobs.model.job import Job, Owner

_GROUPS_SHOWN = 8


def account_of(job: Job) -> str:
    """Return the group's name or, for the default, the ID of the user's primary group."""
    return (job.spec and job.spec.account) or str(job.owner.gid)


def why_not_own_account(account: str, owner: Owner) -> str:
    """Return why a user may not charge an account; empty if the user may. Blocks on NSS."""
    names = []
    for group_id in dict.fromkeys((owner.gid, *owner.groups)):
        try:
            names.append(system.find_group(group_id).gr_name)
        except KeyError:
            names.append(str(group_id))
    if account in names:
        return ""
    return (
        f"account {account!r} is not one of your Unix groups: "
        f"{shortened_list(names, _GROUPS_SHOWN)}. Choose one of them, or ask an administrator to "
        "add you to that group"
    )
