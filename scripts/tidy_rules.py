"""The data for the rules of tidy.py: folders, allowed imports, maximum lengths and banned words."""

LIBRARY = ("api", "client", "engines", "node", "transport")
# Packages inside the folder integration, e.g. metastore.histories is integration/histories
TESTING = ("histories", "simulator", "testing")
PACKAGE_ROOT = "client/root"  # the folder of the package `metastore` itself
INTEGRATIONS = "client/integrations"  # the folder of metastore.integrations
FOLDERS = (*LIBRARY, "integration", "scripts")
# Python files without the extension .py. Ruff checks such files only if they are named.
COMMANDS = tuple(
    f"scripts/{name}"
    for name in ("bench", "check", "docs", "faults", "fix", "fuzz", "sabotage", "simulate", "soak")
)

FILE_LINES_MAX = 500
FUNCTION_LINES_MAX = 60
POSITIONAL_MAX = 7  # parameters of a constructor
MODULES_MAX = 15  # in one package
# Package with more modules -> reason
LARGE_FOLDERS = {
    "node/raft": "one idea in one place: each module is a section of the paper",
    "engines": "the state machine: each module is one kind of its operations",
}
LINE_COLUMNS_MAX = 100

# (file, rule) -> reason for the exception
EXCEPTIONS: dict[tuple[str, str], str] = {
    ("integration/fuzzing/worker.py", "portable"): "uses getrusage where there is no /proc",
    ("integration/kube/control_planes.py", "portable"): "is for tests marked `linux`",
    ("integration/support/hardware/capture.py", "portable"): "`why_not` skips its tests",
    ("integration/support/hardware/small_disks.py", "portable"): "refuses without `unshare`",
    ("integration/systems/like_macos/sitecustomize.py", "portable"): "hides what Linux has",
    ("node/tests/data_directories.py", "portable"): "make_unreadable is for tests marked `linux`",
    ("scripts/benchmark/report.py", "portable"): "reads /proc/cpuinfo only if it exists",
}
# Library modules that no other module imports -> reason why they exist
STANDING_ALONE = {
    "client/folder/host.py": "attachment.py starts it as a process",
    "client/integrations/apscheduler.py": "programs import it",
    "client/integrations/celery.py": "Celery imports it, by the setting beat_scheduler",
    "client/integrations/pydantic_settings.py": "programs import it",
    "integration/simulator/clients/blocking_client.py": "for tests and the kits of users",
    "integration/testing/plugin.py": "pytest imports it, by its entry point",
    "node/raft/invariants.py": "tests and the simulator check the whole state after every step",
    "transport/peers/contract.py": "the interface for a third transport",
    "transport/peers/memory_transport.py": "the network of tests",
}

RAFT_MAY_IMPORT = {
    "abc",
    "bisect",
    "collections",
    "collections.abc",
    "copy",
    "dataclasses",
    "enum",
    "functools",
    "itertools",
    "operator",
    "random",
    "types",
    "typing",
}
# For each folder, the project's modules that it may import, including their submodules.
MAY_IMPORT = {
    "": ("metastore.client",),  # `metastore` itself
    "node/raft": ("metastore.node.raft", "metastore.transport.process.quick_dataclass"),
    "node": ("metastore.__version__", "metastore.node", "metastore.engines", "metastore.transport"),
    "engines": (
        "metastore.engines",
        "metastore.transport.process.quick_dataclass",
        "metastore.transport.process.system",
        "metastore.transport.protocol.schema",
        "metastore.transport.protocol.auth_ops",
        "metastore.transport.protocol.raft_status",
    ),
    "transport": ("metastore.transport",),
    "client": ("metastore.__version__", "metastore.client", "metastore.transport"),
    "integrations": ("metastore.integrations", "metastore.client"),
    "api": ("metastore.api", "metastore.client", "metastore.transport"),
    "histories": ("metastore.histories",),
    "simulator": (
        "metastore.simulator",
        "metastore.histories",
        "metastore.client",
        "metastore.node",
        "metastore.engines",
        "metastore.transport",
    ),
    "testing": (
        "metastore.testing",
        "metastore.simulator",
        "metastore.histories",
        "metastore.client",
        "metastore.transport",
    ),
}
# Modules of the client that may import the node and the gateway, but only inside functions.
# `folder`, `serve`, `etcd` and `gateway` run a node or a gateway. `import_etcd` uses etcd's
# protocol. The other commands read or write the files of a stopped node (node/offline).
MAY_IMPORT_SERVER = {f"client/folder/{name}.py" for name in ("host", "opening")} | {
    f"client/command/{name}.py"
    for name in (
        "ready",
        "serve",
        "cluster/backup",
        "doctor/machine",
        "cluster/dashboard",
        "etcd/convert",
        "etcd/etcd",
        "etcd/gateway",
        "etcd/import_etcd",
        "offline/inspection",
        "offline/recover",
        "offline/restore",
        "offline/verify",
    )
}
EXAMPLE_PROJECT = ("client", "command", "new", "project")  # `metastore new` copies these files
SERVER_MODULES = ("metastore.node", "metastore.api", "metastore.engines.contract")
# The core uses one word for each concept. These are the synonyms to avoid (right column of the
# glossary).
BANNED_WORDS = {
    "idx",
    "epoch",
    "ballot",
    "acked",
    "journal",
    "anchor",
    "slave",
    "observer",
    "standby",
    "barrier",
    "nonce",
    "master",
}
BANNED_NAMES = {"applied_index", "commit_idx", "dump", "checkpoint", "generation"}
BANNED_MODULES = {"utils", "util", "common", "helpers", "helper", "misc"}
# Patterns of docstrings and comments that are hard to read -> how to write instead
UNCLEAR_ENGLISH = {
    r"^(Of|That|So many|None:) ": "begin with a verb or with the thing itself",
    r"^(It|They|This one) ": "begin with the noun to which the pronoun refers",
    r"\b(shall|is to be|are to be|need not)\b": "use must, can, will or may",
    r"\b(for ever|by itself|by themselves)\b": "use permanently or automatically",
    r"\bwhoever\b": "name the actor, such as the client or the caller",
}
# Words for people, which no name may contain. Use send, report, receive, process and so on.
HUMAN_WORDS = {"told", "tells", "said", "believes", "life", "door", "doors", "desk", "office"}
UNFINISHED = ("TO" + "DO", "FIX" + "ME", "XX" + "X")

SYSTEM_MODULE = "transport/process/system.py"  # the only module for calls that differ
# Names that Python 3.11 lacks on macOS
LINUX_NAMES = (
    r"os\.(eventfd\w*|EFD_\w+|pipe2|fdatasync|posix_fa\w+|sched_[gs]et\w+|pidfd_open|memfd_create"
    r"|waitid|splice|copy_file_range|\w+xattr|[gs]etres[ug]id|O_(DIRECT|NOATIME|PATH|TMPFILE))"
    r"|select\.(epoll|EPOLL\w+|POLLRDHUP)|time\.CLOCK_BOOTTIME|resource\.(prlimit|RUSAGE_THREAD)"
    r"|socket\.(TCP_(KEEPIDLE|INFO|USER_TIMEOUT|CORK|QUICKACK)|SO_(PEERCRED|PASSCRED)|AF_PACKET"
    r"|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE)|fcntl\.F_([GS]ETPIPE_SZ|OFD_\w+)"
    r"|signal\.(sigtimedwait|sigwaitinfo|pidfd_send_signal|SIGPWR|SIGRT\w+)"
)
LINUX_PATHS = r"/(proc|sys)/"
# The library also leaves these to SYSTEM_MODULE: they exist on macOS, but do something else.
DIFFERING_NAMES = r"os\.fsync|resource\.setrlimit|sys\.platform"
