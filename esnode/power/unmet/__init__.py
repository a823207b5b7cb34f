"""The one list of a rack's unmet conditions of the power guarantee. No I/O.

A node checks itself in `node`, and its gate reads those findings. `rack.unmet_conditions` combines
the findings of all nodes with what only the rack can tell. Status, alerts and metrics give it the
facts from gossip; previews give it the nodes' documents and the planned budget.
"""
