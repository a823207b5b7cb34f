"""The agent's HTTP routes: each one's path, its document, and the role that it needs.

Each module declares one family, and `table` collects them. The agent refuses a route that is not
declared here. `esnode.client.routes` calls a route, and the HTTP reference is generated from the
table.
"""
