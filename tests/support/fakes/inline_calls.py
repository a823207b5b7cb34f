"""Driver calls and a cap writer that run in the calling thread."""

from esnode.power.enforce.cap_writer import CapWriter


class InlineCalls:
    def __init__(self, deadline_seconds):
        pass

    def run(self, calls):
        results = {}
        for key, call in calls.items():
            try:
                results[key] = call()
            except Exception as error:
                results[key] = error
        return results


class InlineCapWriter(CapWriter):
    async def _call_setter(self, request):
        return self._setter.ask(request)
