"""Settings for all tests of this repository."""

from hypothesis import settings

# client/tests/launchers/test_new_project.py runs the tests of this project in a copy.
collect_ignore = ["client/command/new/project"]
# An example that takes long on a busy machine is no failure. The time limit of a test ends one that
# hangs.
settings.register_profile("metastore", deadline=None)
settings.load_profile("metastore")
