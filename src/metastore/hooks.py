"""The events that a hook of `metastore.add_hook` receives."""

from metastore.client.hooks.events import Attempt, Send

__all__ = ["Attempt", "Send"]
