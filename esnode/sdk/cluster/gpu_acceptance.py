"""Plans to accept that GPUs were removed from the connected agent's node."""

from dataclasses import dataclass

from esnode.client.routes import fetch
from esnode.model.documents.control import GpuAcceptance
from esnode.model.routes.node import ABSENT_GPUS, ACCEPT_GPUS
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session

_TIMEOUT_SECONDS = 30.0
"""The agent reads the PCI bus and writes its record, and allows 5 s for each step."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class GpuAcceptancePlan(Plan):
    """Makes the node stop expecting the GPUs that it lacks."""

    preview: GpuAcceptance

    def __str__(self) -> str:
        text = super().__str__()
        return text if self.steps else f"{self.preview['node']}: {text}"

    def _execute(self, run: Run) -> bool:
        def send() -> GpuAcceptance:
            body = {"removed_gpus": [gpu["uuid"] for gpu in self.preview["removed_gpus"]]}
            endpoint = run.session.endpoint
            return fetch(endpoint, ACCEPT_GPUS, body=body, timeout_seconds=_TIMEOUT_SECONDS)

        run.document = run.once("accept", send) if self.steps else self.preview
        return True


def plan_gpu_acceptance(session: Session) -> GpuAcceptancePlan:
    """Ask the agent which GPUs its node lacks."""
    preview = fetch(session.endpoint, ABSENT_GPUS, timeout_seconds=_TIMEOUT_SECONDS)
    steps = [f"Stop expecting {gpu['uuid']}. {gpu['message']}" for gpu in preview["removed_gpus"]]
    warnings = [
        f"{gpu['message']}. The driver still counts this GPU, so its warning stays. Repair or "
        "remove the GPU, or ignore the condition as `esnode status` shows"
        for gpu in preview["lost_gpus"]
    ]
    if count := preview["budget_gpu_count"]:
        steps.append(f"Reset the count of {count} GPUs that the node had under its power budget")
        warnings.append(
            "Jobs may then start. A GPU that is only faulty could return without a power cap"
        )
    return GpuAcceptancePlan(steps=tuple(steps), warnings=tuple(warnings), preview=preview)
