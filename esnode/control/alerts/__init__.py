"""Delivers alerts to Alertmanager, webhooks and chat services."""
