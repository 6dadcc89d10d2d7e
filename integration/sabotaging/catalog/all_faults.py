"""All faults of all lists, in the order of the areas."""

from sabotaging.catalog.client.calls import CLIENT
from sabotaging.catalog.client.connections import CONNECTIONS
from sabotaging.catalog.client.folders import FOLDERS
from sabotaging.catalog.client.integrations import INTEGRATIONS
from sabotaging.catalog.client.jobs import JOBS
from sabotaging.catalog.client.locks import LINE
from sabotaging.catalog.client.machines import MACHINES
from sabotaging.catalog.client.pipeline import PIPELINE
from sabotaging.catalog.client.recipes import RECIPES
from sabotaging.catalog.costs import COSTS
from sabotaging.catalog.engines_log import ENGINES_LOG
from sabotaging.catalog.engines_state import ENGINES_STATE
from sabotaging.catalog.files import FILES
from sabotaging.catalog.gateway import GATEWAY
from sabotaging.catalog.keys import KEYS
from sabotaging.catalog.node.answers import ANSWERS
from sabotaging.catalog.node.checking import CHECKING
from sabotaging.catalog.node.core_log import CORE_LOG
from sabotaging.catalog.node.core_votes import CORE_VOTES
from sabotaging.catalog.node.forwarding import FORWARDING
from sabotaging.catalog.node.foundings import FOUNDINGS
from sabotaging.catalog.node.members import MEMBERS
from sabotaging.catalog.node.offline import OFFLINE
from sabotaging.catalog.node.operating import OPERATOR
from sabotaging.catalog.node.reads import READS
from sabotaging.catalog.node.recovery import RECOVERY
from sabotaging.catalog.node.runtime import NODE
from sabotaging.catalog.node.sole_node import SOLE_NODE
from sabotaging.catalog.strangers import OPEN_PORTS
from sabotaging.catalog.transport import TRANSPORT
from sabotaging.catalog.users import USERS
from sabotaging.faults import Fault

FAULTS: tuple[Fault, ...] = (
    *CORE_VOTES,
    *CORE_LOG,
    *ENGINES_LOG,
    *ENGINES_STATE,
    *COSTS,
    *NODE,
    *READS,
    *RECOVERY,
    *MEMBERS,
    *CHECKING,
    *OFFLINE,
    *FILES,
    *FOUNDINGS,
    *OPERATOR,
    *CLIENT,
    *CONNECTIONS,
    *PIPELINE,
    *LINE,
    *TRANSPORT,
    *KEYS,
    *USERS,
    *ANSWERS,
    *SOLE_NODE,
    *GATEWAY,
    *OPEN_PORTS,
    *FORWARDING,
    *RECIPES,
    *JOBS,
    *INTEGRATIONS,
    *MACHINES,
    *FOLDERS,
)
