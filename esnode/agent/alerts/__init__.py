"""Delivers cluster alerts to webhooks and Alertmanagers. Imported only if one receives them."""
