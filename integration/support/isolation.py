"""Keeps tests and harnesses away from the servers that the developer's environment names."""

import os

# These variables would lead tests to a real store or broker, which they would empty.
TARGET_VARIABLES = (
    "DJANGO_SETTINGS_MODULE",  # Celery would load that project
    "METASTORE_ADDRESS",
    "METASTORE_CONFIG",
    "METASTORE_DATA_DIR",
    "METASTORE_DIAL",
    "METASTORE_ENDPOINTS",
    "METASTORE_JOIN",
    "METASTORE_MEMBERS",
    "METASTORE_SECRET_FILE",
    "METASTORE_URL",
    "PGHOSTADDR",  # overrides the host of a Postgres connection
    "PGSERVICE",
)
TARGET_PREFIXES = ("CELERY_", "ETCD_", "ETCDCTL_", "METASTORE_GATEWAY_")


def isolate_environment() -> None:
    """Removes the variables that name a store or a broker, and bypasses proxies for loopback.
    Child processes inherit both changes."""
    for name in list(os.environ):
        if name in TARGET_VARIABLES or name.startswith(TARGET_PREFIXES):
            del os.environ[name]

    # A proxy cannot reach the servers of a test, but pip may need it.
    unproxied = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    if unproxied != "*":
        os.environ["no_proxy"] = f"localhost,127.0.0.1,::1,{unproxied}".rstrip(",")
