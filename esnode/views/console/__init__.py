"""The terminal dashboard. Screens are functions from agent documents to panels."""
