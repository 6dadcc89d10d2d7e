"""Faults in `metastore.open`: who can reach a folder, and whose locks its node releases."""

from sabotaging.faults import Fault

OPEN = "integration/folders/test_open.py::"
DEAD = "integration/folders/test_dead_processes.py::"

FOLDERS: tuple[Fault, ...] = (
    Fault(
        name="a folder stays open to other users",
        file="client/folder/opening.py",
        before="folder.chmod(DIRECTORY_MODE)",
        after="pass",
        breaks="Other users of the machine can see the files of the store.",
        caught_by=OPEN + "test_only_the_owner_reaches_the_store",
    ),
    Fault(
        name="the node of a folder has no secret",
        file="client/folder/host.py",
        before=(
            "settings = replace(settings, secret_file="
            "None if settings.insecure else Path(files.SECRET))"
        ),
        after="settings = replace(settings, secret_file=None)",
        breaks="Every user of the machine can read and write the store through its port.",
        caught_by=OPEN + "test_only_the_owner_reaches_the_store",
    ),
    Fault(
        name="a folder with other files becomes a store",
        file="client/folder/opening.py",
        before="if foreign and not (folder / files.LOCK).exists():",
        after="if False:",
        breaks="Other programs lose their access to the files, and git ignores them.",
        caught_by=OPEN + "test_a_folder_with_other_files_stays_as_it_is",
    ),
    Fault(
        name="the end of a link counts as the end of its process",
        file="client/folder/control.py",
        before="self._watched[user.process_id] += user.leases",
        after="[self._revoker.revoke(lease, 0) for lease in user.leases]",
        breaks="A second process gets a lock while the first one still works under it.",
        caught_by=DEAD + "test_a_process_without_its_link_keeps_its_lock_until_it_ends",
    ),
    Fault(
        name="the leases of the program end with its process",
        file="client/leases/keeper.py",
        before="if lease.is_shared:",
        after="if True:",
        breaks="Keys disappear before their time to live has passed.",
        caught_by=DEAD + "test_a_dead_process_loses_its_locks_but_not_its_other_keys",
    ),
    Fault(
        name="a forked process names its leases on the link of its parent",
        file="client/folder/attachment.py",
        before="def _restart(self) -> None:",
        after="def _restart(self) -> None: ...\n    def _unused(self) -> None:",
        breaks="A worker loses its lock, while it works, when its parent ends.",
        caught_by=(
            DEAD + "test_the_lock_of_a_forked_child_ends_with_the_child_and_not_with_the_parent"
        ),
    ),
    Fault(
        name="a member of a cluster stops after its last user",
        file="client/folder/control.py",
        before="if self._users or self._is_stopping or not self._is_alone():",
        after="if self._users or self._is_stopping:",
        breaks="The cluster loses its quorum while the programs of two machines restart.",
        caught_by=(
            "integration/folders/test_members.py::"
            "test_open_returns_without_a_quorum_and_members_stay_until_they_are_stopped"
        ),
    ),
    Fault(
        name="a folder forgets its settings",
        file="client/folder/host.py",
        before="self._given = _merged(self._last.settings, self._start.settings)",
        after="self._given = _merged({}, self._start.settings)",
        breaks="A member that is started again listens only on the loopback interface.",
        caught_by=OPEN + "test_new_settings_take_over_and_are_remembered",
    ),
)
