"""Advisory locks on open files and directories, with flock(2).

A lock belongs to the open file, which a forked process shares. It is released by `unlock`, or when
the last descriptor of the open file is closed, so a process that exits never leaves a lock behind.
All functions raise OSError if the file system has no locks.
"""

import fcntl


def lock(descriptor: int) -> None:
    """Waits for the exclusive lock."""
    fcntl.flock(descriptor, fcntl.LOCK_EX)


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Takes the lock without waiting. Returns False if another open file has a conflicting lock."""
    mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(descriptor: int) -> None:
    """Releases the lock, even if a forked process still has a copy of the descriptor."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)
