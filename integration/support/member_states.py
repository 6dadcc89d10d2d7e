"""Waits until the member list of a cluster has a wanted state."""

from node_processes import eventually

from metastore import Client


def wait_for_state(client: Client, node_id: int, state: str) -> None:
    def has_it() -> bool:
        return any(m.node_id == node_id and m.state == state for m in client.admin.members())

    eventually(f"node {node_id} is {state}", has_it)


def wait_registered(client: Client, *node_ids: int) -> None:
    def has_directories() -> bool:
        known = {m.node_id for m in client.admin.members() if m.directory_id}
        return known >= set(node_ids)

    eventually(f"nodes {node_ids} are registered", has_directories)
