"""The membership changes for `client.admin.member_change`, such as `members.remove(2)`."""

from metastore.client.members import Change, MemberRole, add, promote, remove, update

__all__ = ["Change", "MemberRole", "add", "promote", "remove", "update"]
