"""Runs this node's power control, and reports its state.

- `controller` follows the node through boots, clusters and budgets, with the help of `lifecycle`.
- `governor` runs the protocol core under a budget.
- `handover` keeps the site's own limits until every node enforces.
- `departure` decides when a drained or stopping node returns its shares.
- `limit_manager` holds the limits that thermal control, policies, jobs and calibration claim. Under
  a budget `governor` applies them; without one it passes them to `cap_writer` itself.
- `view`, `stats`, `readiness`, `held_back` and `gossip_state` read the node for status, metrics,
  probes and peers.
"""
