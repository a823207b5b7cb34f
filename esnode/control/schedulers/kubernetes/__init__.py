"""The Kubernetes back end, and the client for the API server."""
