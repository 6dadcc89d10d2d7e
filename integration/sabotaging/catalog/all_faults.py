"""All faults of all lists, in the order of the areas."""

from sabotaging.faults import Fault
from sabotaging.faults_answers import ANSWERS
from sabotaging.faults_checking import CHECKING
from sabotaging.faults_client import CLIENT
from sabotaging.faults_connections import CONNECTIONS
from sabotaging.faults_core_log import CORE_LOG
from sabotaging.faults_core_votes import CORE_VOTES
from sabotaging.faults_costs import COSTS
from sabotaging.faults_engines_log import ENGINES_LOG
from sabotaging.faults_engines_state import ENGINES_STATE
from sabotaging.faults_files import FILES
from sabotaging.faults_forwarding import FORWARDING
from sabotaging.faults_foundings import FOUNDINGS
from sabotaging.faults_gateway import GATEWAY
from sabotaging.faults_keys import KEYS
from sabotaging.faults_locks import LINE
from sabotaging.faults_members import MEMBERS
from sabotaging.faults_node import NODE
from sabotaging.faults_offline import OFFLINE
from sabotaging.faults_operator import OPERATOR
from sabotaging.faults_pipeline import PIPELINE
from sabotaging.faults_reads import READS
from sabotaging.faults_recipes import RECIPES
from sabotaging.faults_recovery import RECOVERY
from sabotaging.faults_transport import TRANSPORT

FAULTS: tuple[Fault, ...] = (
    *(*CORE_VOTES, *CORE_LOG),
    *(*ENGINES_LOG, *ENGINES_STATE),
    *COSTS,
    *(*NODE, *READS, *RECOVERY, *MEMBERS, *CHECKING, *OFFLINE, *FILES),
    *FOUNDINGS,
    *OPERATOR,
    *(*CLIENT, *CONNECTIONS, *PIPELINE, *LINE, *TRANSPORT, *KEYS, *ANSWERS, *GATEWAY),
    *FORWARDING,
    *RECIPES,
)
