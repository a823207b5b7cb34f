"""A Redfish service whose resources follow the DMTF schemas."""

import json
import threading
from base64 import b64encode
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ROOT = "/redfish/v1"


def link(path):
    return {"@odata.id": f"{ROOT}/{path}"}


def collection(path, *names):
    members = [link(f"{path}/{name}") for name in names]
    return {path: {"Members@odata.count": len(members), "Members": members}}


def reading(watts):
    return {"PowerWatts": {"Reading": watts}}


def legacy_power(*watts):
    return {"PowerControl": [{"PowerConsumedWatts": one} for one in watts]}


def bmc(**chassis):
    """Return a BMC's resources. Each chassis is given as its type and its subordinate resources."""
    tree = {"": {"Chassis": link("Chassis")}} | collection("Chassis", *chassis)
    for name, (kind, resources) in chassis.items():
        path = f"Chassis/{name}"
        tree[path] = {"ChassisType": kind} | {key: link(f"{path}/{key}") for key in resources}
        tree |= {f"{path}/{key}": resource for key, resource in resources.items()}
    return tree


def linked_pdus(first_watts, *mains_watts):
    """Return two linked PDUs. The first has metrics, and the second only its input circuits."""
    pdus = "PowerEquipment/RackPDUs"
    return {
        "": {"PowerEquipment": link("PowerEquipment")},
        "PowerEquipment": {"RackPDUs": link(pdus)},
        **collection(pdus, 1, 2),
        f"{pdus}/1": {"EquipmentType": "RackPDU", "Metrics": link(f"{pdus}/1/Metrics")},
        f"{pdus}/1/Metrics": reading(first_watts),
        f"{pdus}/2": {"EquipmentType": "RackPDU", "Mains": link(f"{pdus}/2/Mains")},
        **collection(f"{pdus}/2/Mains", *range(len(mains_watts))),
        **{f"{pdus}/2/Mains/{at}": reading(watts) for at, watts in enumerate(mains_watts)},
    }


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        resource = self.server.tree.get(self.path.removeprefix(ROOT).strip("/"))
        if self.headers["Authorization"] != self.server.authorization:
            self.send_error(401)
        elif resource is None:
            self.send_error(404)
        elif isinstance(resource, str):
            self.send_response(308)
            self.send_header("Location", resource)
            self.end_headers()
        else:
            self.send_response(200)
            self.end_headers()
            with suppress(OSError):
                for chunk in resource() if callable(resource) else [json.dumps(resource).encode()]:
                    self.wfile.write(chunk)

    def log_message(self, *_):
        pass


@contextmanager
def redfish_service(tree, login=None, tls=None):
    """Serve `tree`, in which text is a redirect and a function yields a raw body."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.tree, server.requests = tree, []
        server.authorization = login and f"Basic {b64encode(login.encode()).decode()}"
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
