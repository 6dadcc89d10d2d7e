"""The blocking client inside a simulation. While a call waits, the simulation continues.

Uses environment.py. The client is the real library with all public calls except `status`. Timeouts
use simulated time. Only the program that runs the simulation may call the client, not events. A
call in an event would block the caller that waits below it.
"""

from collections.abc import Sequence

from metastore import Client
from metastore.client.client import TIMEOUT_S
from metastore.testing.simulator.clients.channels import Network
from metastore.testing.simulator.clients.environment import ClientEnvironment
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.addresses import address_for_client


def simulated_client(
    simulation: Simulation,
    network: Network,
    endpoints: str | Sequence[str],
    name: str,
    *,
    timeout_s: float = TIMEOUT_S,
    is_pinned: bool = False,
    use_sessions: bool = True,
) -> Client:
    """Returns a client. `network` is `networks.clients` of a cluster. `name` must be unique in the
    simulation. `endpoints` are client sockets, as everywhere in the simulator. The other arguments
    and the errors are those of Client."""
    sockets = [endpoints] if isinstance(endpoints, str) else endpoints
    return Client(
        [address_for_client(socket) for socket in sockets],
        timeout_s=timeout_s,
        is_pinned=is_pinned,
        use_sessions=use_sessions,
        environment=ClientEnvironment(simulation, network, name),
    )
